name: Loopback addresses
description: Gives macOS, which has only 127.0.0.1, the other loopback addresses of the tests.
runs:
  using: composite
  steps:
    - if: runner.os == 'macOS'
      shell: bash
      run: sudo xargs -I ADDRESS ifconfig lo0 alias ADDRESS up < tests/support/loopback.txt
