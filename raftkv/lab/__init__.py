"""Fault injection for real local clusters: processes, links, disks and clocks.

`raftkv lab` and the scripts in tests/chaos share these modules:

* `nodes`: a node whose process can be killed and frozen;
* `fault_flags` and `node`: disk and clock faults that can be switched at run time;
* `links`: directed links that can be cut or delayed. `proxies` implements them without privileges,
  tests/support/chaos/network.py at packet level;
* `faults`: one context manager per fault.

`cluster`, `load`, `scenarios`, `run`, `explanations` and `checker` make up a run of `raftkv lab`.
With `--web`, `web_control` and `manual_faults` execute the user's actions; `reports`, `narration`
and `page_state` feed the page; `http` serves it; `replay_file` records the run.

The lab only touches clusters that it started itself.
"""
