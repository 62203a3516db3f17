name: CI step
description: Runs one step of .ci/run as root, which namespaces and mounts need.
inputs:
  step:
    description: The name of the step.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version: "3.15"
    - uses: actions/setup-node@v7
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v3
    - shell: bash
      env:
        STEP: ${{ inputs.step }}
      run: sudo env "PATH=$PATH" .ci/run "$STEP"
