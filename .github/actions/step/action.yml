name: CI step
description: Runs one step of .ci/run as root, which namespaces and mounts need.
inputs:
  step:
    description: The name of the step.
    required: true
  python:
    description: The version of Python.
    default: "3.11"
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version: ${{ inputs.python }}
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      env:
        STEP: ${{ inputs.step }}
      run: sudo env "PATH=$PATH" .ci/run "$STEP"
