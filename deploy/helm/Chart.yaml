apiVersion: v2
name: starling
description: A leaderless, eventually consistent key-value store
type: application
kubeVersion: ">=1.31.0-0"
# make release fills these in.
version: 0.0.0
appVersion: 0.0.0
