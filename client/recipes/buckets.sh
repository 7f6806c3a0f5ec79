#!/usr/bin/env bash
set -euo pipefail

starling bucket create carts --conflicts map --ttl 30d
starling bucket create users --conflicts map
starling bucket create sessions --conflicts linearizable
starling bucket create names --conflicts linearizable
starling bucket create accounts --conflicts linearizable
starling bucket create locks --conflicts linearizable
starling bucket create views --conflicts counter
starling bucket create config --conflicts map
starling bucket create prices --conflicts lww --changes 7d
starling bucket create orders --conflicts lww --partition-delimiter /
starling bucket create authors --conflicts linearizable
starling bucket create emails --conflicts linearizable
starling bucket create favorites --conflicts linearizable --partition-delimiter /
starling bucket create articles --conflicts linearizable \
  --index newest=/created --index by_author=/author,/created --index by_tag=/tags,/created
