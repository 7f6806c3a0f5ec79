# Copy this file to nodes.yml and list your nodes. Each address is the node's "http" setting.
- targets: ["db1.internal:4700"]
  labels: {cluster: main, instance: n1}
- targets: ["db2.internal:4700"]
  labels: {cluster: main, instance: n2}
- targets: ["db3.internal:4700"]
  labels: {cluster: main, instance: n3}
