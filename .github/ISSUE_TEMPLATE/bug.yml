name: Bug report
description: Starling does something that it should not, or differs from its documentation.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Do not describe a vulnerability here. SECURITY.md explains how to report one.
  - type: textarea
    id: behavior
    attributes:
      label: What happened, and what did you expect?
      description: Include the commands or requests that reproduce the problem, and their output.
    validations:
      required: true
  - type: textarea
    id: version
    attributes:
      label: Version
      description: Paste the output of `starling version`. If you use a client library, name its version too.
      render: text
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: >-
        Run `starling diag` while the problem lasts, and attach the archive that it writes. For a
        problem with speed or memory, run `starling diag --profiles`. The archive contains no keys,
        values or secrets. It does contain node names and addresses, bucket names and file paths, so
        look through it before you publish it.
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: Paste what the affected nodes logged around that time.
      render: text
