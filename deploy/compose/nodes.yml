- targets: ["n1:4700"]
  labels: {cluster: compose, instance: n1}
- targets: ["n2:4700"]
  labels: {cluster: compose, instance: n2}
- targets: ["n3:4700"]
  labels: {cluster: compose, instance: n3}
