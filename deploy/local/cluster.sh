#!/usr/bin/env bash
# Runs a cluster of real processes on this machine. Run without arguments for help.
#
# Needs only bin/starling (make build), bash 3.2 and POSIX tools. Every command is safe to repeat.
# The script signals a recorded PID only if that process is still running with the node's data
# directory.
set -euo pipefail

readonly max_nodes=9 default_nodes=5 ready_seconds=60 stop_seconds=30 leave_seconds=600
replaces=''
site='' # a or b while a command concerns only one of two sites

usage() {
  cat <<'TEXT'
usage: cluster.sh VERB

  up [N]      start n1 to nN (default 5, at most 9) and any added nodes, wait
              until all are ready, and print their endpoints
  sites [MS]  start two clusters whose round trip takes MS milliseconds (default
              80): site a with n1 to n3, and site b with n4 to n6. Link their
              bucket "demo", and print one line of endpoints for each site
  down        stop all nodes and Prometheus
  status      list the processes, then run "starling status"
  endpoints   print one HTTP endpoint per line, or one line for each of two sites;
              if Prometheus is running, print its address on standard error
  kill I      send SIGKILL to node I
  stop I      send SIGTERM to node I and wait for it to exit
  start I     start node I and wait until it is ready; a node without data joins
              as a new member, and a node that was leaving resumes leaving
  pause I     send SIGSTOP to node I
  resume I    send SIGCONT to node I
  cut I J     block traffic between nodes I and J; clients can still reach both.
              A node that is not behind the lab's proxies is restarted first
  cut sites   block traffic between the two sites
  heal        undo all cuts
  add         start a new node and join it to the cluster
  leave I     decommission node I: it hands over its data and exits, and its
              data directory is renamed to data.left
  replace I   start a new node to replace node I, which must be dead and wiped
  logs I      print node I's log; with -f, follow it
  wipe I      delete node I's data; the node must be stopped
  wipe        stop all nodes, then delete their data and logs

Node I serves HTTP on port base + 10*I, and RPC and gossip on the next two
ports. The base is STARLING_PORT_BASE, or 4700 by default. Data and logs are in
$STARLING_HOME/.starling, and STARLING_HOME defaults to the repository. Other
STARLING_ variables are passed to the nodes that this command starts.

With REDIS=1, nodes also serve the Redis protocol on port base + 10*I + 3.

With LAB=1, nodes start behind the lab's proxies, so that cut does not have to
restart them. The proxies make the nodes slower.

With MONITORING=1, up also starts Prometheus, if it is installed. Prometheus
listens on port base + 99 and uses the rules in deploy/monitoring.
TEXT
}

print_line() { printf '%s\n' "$*"; }
fail() {
  printf 'cluster.sh: %s\n' "$*" >&2
  exit 1
}

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
readonly root binary=$root/bin/starling base=${STARLING_PORT_BASE:-4700}

case $base in
'' | *[!0-9]*) fail "STARLING_PORT_BASE is \"$base\": must be a port number" ;;
esac
readonly max_base=$((65535 - 99))
if [ "$base" -lt 1 ] || [ "$base" -gt $max_base ]; then
  fail "STARLING_PORT_BASE is $base: must be 1 to $max_base"
fi

# Make the path of parent/.starling absolute, even if the directory does not exist yet.
parent=${STARLING_HOME:-$root}
case $parent in
/*) ;;
*) parent=$PWD/$parent ;;
esac
readonly home=$parent/.starling monitoring=$parent/.starling/monitoring
readonly faults=$home/faults # see tools/lab/rig
readonly delays=$home/delays # the faults that separate two sites; it exists only if there are two

monitoring_port() { printf '%s' $((base + 99)); }
monitoring_url() { printf 'http://127.0.0.1:%s' "$(monitoring_port)"; }
endpoint() { printf 'http://127.0.0.1:%s' $((base + 10 * $1)); }

# parse_node_number validates a node number, given as 3 or n3, and prints it without the prefix.
parse_node_number() {
  case ${1:-} in
  [1-9] | n[1-9]) printf '%s' "${1#n}" ;;
  *) fail "node \"${1:-}\": must be 1 to $max_nodes" ;;
  esac
}

has_sites() { [ -f "$delays" ]; }

# select_site restricts the lists of nodes to the site of node I, if there are two sites.
select_site() { # I
  if ! has_sites; then return; fi
  if [ "$1" -le 3 ]; then site=a; else site=b; fi
}

is_in_site() { # I
  case $site$1 in
  [1-9] | a[1-3] | b[4-9]) ;;
  *) return 1 ;;
  esac
}

# list_nodes prints the numbers of the nodes that were ever started.
list_nodes() {
  local i
  for ((i = 1; i <= max_nodes; i++)); do
    if [ -d "$home/n$i" ] && is_in_site "$i"; then printf '%s\n' "$i"; fi
  done
}

has_data() { [ -d "$home/n$1/data" ]; } # I

# list_members prints the numbers of the nodes that have data.
list_members() {
  local i
  for ((i = 1; i <= max_nodes; i++)); do
    if has_data "$i" && is_in_site "$i"; then printf '%s\n' "$i"; fi
  done
}

require_node() {
  [ -d "$home/n$1" ] || fail "n$1 does not exist: see up and add"
}

# --- processes ---------------------------------------------------------------
#
# These functions are polled, so they avoid starting subprocesses, which are slow on a busy machine.

read_command_line() { # PID
  local argument
  if [ -r "/proc/$1/cmdline" ]; then
    while IFS= read -r -d '' argument; do printf '%s ' "$argument"; done <"/proc/$1/cmdline"
  else
    ps -ww -p "$1" -o command= 2>/dev/null || true
  fi
}

# node_pid prints the PID of node I, and fails if the node is not running. It checks the command
# line to rule out a reused PID or a zombie process.
node_pid() { # I
  local pid
  { read -r pid <"$home/n$1/pid"; } 2>/dev/null || return 1
  case $pid in
  '' | *[!0-9]*) return 1 ;;
  esac
  kill -0 "$pid" 2>/dev/null || return 1
  case "$(read_command_line "$pid") " in
  *"--data-dir $home/n$1/data "*) printf '%s' "$pid" ;;
  *) return 1 ;;
  esac
}

is_running() { node_pid "$1" >/dev/null; }

list_running_nodes() {
  local i
  for i in $(list_nodes); do
    if is_running "$i"; then printf '%s\n' "$i"; fi
  done
}

signal_node() { # SIGNAL I
  local pid
  if pid=$(node_pid "$2"); then kill "-$1" "$pid" 2>/dev/null || true; fi
}

# wait_for_exit waits for the nodes to exit, and fails on timeout.
wait_for_exit() { # SECONDS I...
  local deadline=$((SECONDS + $1)) i
  shift
  for i in "$@"; do
    while is_running "$i"; do
      [ $SECONDS -lt $deadline ] || return 1
      sleep 0.1
    done
    rm -f "$home/n$i/pid"
    wait_for_free_ports "$i"
  done
}

# --- ports -------------------------------------------------------------------

is_listening() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; } # PORT

# describe_port_owner describes the process that listens on a port, if this user is allowed to see
# it.
describe_port_owner() { # PORT
  local pid='' inode
  if command -v lsof >/dev/null; then
    pid=$(lsof -nP -t -iTCP:"$1" -sTCP:LISTEN 2>/dev/null | head -n 1) || true
  elif [ -r /proc/net/tcp ]; then
    inode=$(cat /proc/net/tcp /proc/net/tcp6 2>/dev/null |
      awk -v port="$(printf ':%04X' "$1")" '$4 == "0A" && substr($2, length($2) - 4) == port { print $10; exit }') || true
    pid=$(find /proc/[0-9]*/fd -lname "socket:\[$inode\]" 2>/dev/null | head -n 1 | cut -d / -f 3) || true
  fi
  if [ -n "$pid" ]; then
    printf 'process %s (%s)' "$pid" "$(read_command_line "$pid" | cut -c 1-120)"
  else
    printf 'another process'
  fi
}

# list_ports prints the ports of node I: HTTP, RPC, gossip and, if enabled, Redis.
list_ports() { printf '%s\n' $((base + 10 * $1)) $((base + 10 * $1 + 1)) $((base + 10 * $1 + 2)) ${REDIS:+$((base + 10 * $1 + 3))}; } # I

# wait_for_free_ports waits briefly for the ports of an exited node to be released. A process can
# lose its command line before its sockets are closed.
wait_for_free_ports() { # I
  local deadline=$((SECONDS + 2)) port
  for port in $(list_ports "$1"); do
    while is_listening "$port" && [ $SECONDS -lt $deadline ]; do sleep 0.05; done
  done
}

require_free_ports() { # I
  local port
  for port in $(list_ports "$1"); do
    if is_listening "$port"; then
      fail "n$1 needs port $port, which is in use by $(describe_port_owner "$port"). Stop it, or choose other ports with STARLING_PORT_BASE."
    fi
  done
}

# is_ready requests /readyz without curl, which may not be installed. It leaves the response in
# $response.
is_ready() { responds_ok $((base + 10 * $1)) /readyz; } # I

# responds_ok succeeds if a GET request returns status 200. It stores the response in $response.
responds_ok() { # PORT PATH
  response=''
  {
    exec 3<>"/dev/tcp/127.0.0.1/$1" || return 1
    printf 'GET %s HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n' "$2" >&3
    IFS= read -r -t 2 -d '' response <&3 || true # read fails at EOF, which is expected
    exec 3>&-
  } 2>/dev/null
  case $response in
  HTTP/1.?' 200'*) ;;
  *) return 1 ;;
  esac
}

# --- starting ----------------------------------------------------------------

# list_seeds prints the join list for node I: the members that existed when the command began, in
# order. The list is empty for the very first node, which creates the cluster.
list_seeds() { # I MEMBER...
  local self=$1 list='' i
  shift
  for i in "$@"; do
    if [ "$i" != "$self" ]; then list=${list:+$list,}127.0.0.1:$((base + 10 * i + 1)); fi
  done
  printf '%s' "$list"
}

# hash_settings prints a checksum of the settings that a node would inherit from this environment.
hash_settings() {
  local name
  for name in REDIS "${!STARLING_@}"; do
    case $name in
    STARLING_HOME | STARLING_PORT_BASE | STARLING_ENDPOINT) ;;
    *) print_line "$name=${!name:-}" ;;
    esac
  done | cksum
}

# launch_node starts node I, unless it is running, and has it join the given members. If $replaces
# is set, the node replaces that dead member.
launch_node() { # I MEMBER...
  local i=$1 dir=$home/n$1 join run=(serve)
  if is_running "$i"; then
    signal_node CONT "$i"
    return
  fi
  [ -x "$binary" ] || fail "bin/starling is missing: run make build"
  require_free_ports "$i"
  join=$(list_seeds "$@")
  mkdir -p "$dir/data"
  hash_settings >"$dir/settings"
  if [ "${LAB:-}" = 1 ] || [ -s "$faults" ]; then
    : >>"$faults"
    run=(lab-node "$faults")
  fi
  (
    unset STARLING_HOME STARLING_PORT_BASE STARLING_ENDPOINT
    trap '' HUP # keep running when the terminal closes
    set -m      # use a separate process group, so that Ctrl-C does not reach the node
    "$binary" "${run[@]}" --name "n$i" \
      --http "127.0.0.1:$((base + 10 * i))" --rpc "127.0.0.1:$((base + 10 * i + 1))" --gossip "127.0.0.1:$((base + 10 * i + 2))" \
      ${REDIS:+--redis "127.0.0.1:$((base + 10 * i + 3))"} \
      ${join:+--join "$join"} ${replaces:+--replace "$replaces"} --data-dir "$dir/data" </dev/null >>"$dir/log" 2>&1 &
    printf '%s\n' $! >"$dir/pid.new"
  )
  mv "$dir/pid.new" "$dir/pid"
  wait_for_exec "$i"
}

# wait_for_exec waits until a new process shows the node's command line. After that, a failed
# node_pid means that the node has exited.
wait_for_exec() { # I
  local deadline=$((SECONDS + 10)) pid
  read -r pid <"$home/n$1/pid"
  until is_running "$1" || ! kill -0 "$pid" 2>/dev/null || [ $SECONDS -ge $deadline ]; do sleep 0.05; done
}

fail_with_logs() { # WHAT I...
  local i
  printf 'cluster.sh: %s\n' "$1" >&2
  shift
  for i in "$@"; do
    printf -- '--- end of the log of n%s (%s)\n' "$i" "$home/n$i/log" >&2
    tail -n 15 "$home/n$i/log" >&2 || true
  done
  exit 1
}

# wait_until_ready waits until the nodes are ready. A bootstrapping node gets more time as long as
# it makes progress. A leaving node never becomes ready, so it only has to be running or to have
# left.
wait_until_ready() { # I...
  local deadline=$((SECONDS + ready_seconds)) i response left before=''
  local leaving_prefix='"detail":"the node is leaving the cluster, and '
  for i in "$@"; do
    until is_ready "$i"; do
      case $response in *"$leaving_prefix"*)
        left=${response#*"$leaving_prefix"}
        print_line "n$i leaves the cluster, and ${left%%\"*}" >&2
        break
        ;;
      esac
      if ! is_running "$i"; then
        ! has_left "$i" || break
        fail_with_logs "n$i has exited" "$i"
      fi
      if [ $SECONDS -ge $deadline ]; then
        left=''
        [[ ! $response =~ ([0-9]+)' partitions' ]] || left=${BASH_REMATCH[1]}
        [ "$left" != "$before" ] || fail_with_logs "n$i is not ready after $ready_seconds seconds" "$i"
        before=$left deadline=$((SECONDS + ready_seconds))
      fi
      sleep 0.1
    done
  done
}

# wait_until_joined waits until a node has joined its cluster, even if it is not ready yet.
wait_until_joined() { # I
  local deadline=$((SECONDS + ready_seconds))
  until "$binary" cluster plan --endpoint "$(endpoint "$1")" >/dev/null 2>&1; do
    is_running "$1" || fail_with_logs "n$1 has exited" "$1"
    [ $SECONDS -lt $deadline ] || fail_with_logs "n$1 knows no cluster after $ready_seconds seconds" "$1"
    sleep 0.2
  done
}

# wait_until_stable waits until each listed node sends requests to all members and reports no data
# transfers. Other findings, such as a full disk, are ignored.
wait_until_stable() { # I...
  local deadline=$((SECONDS + ready_seconds)) i response
  for i in "$@"; do
    until response=$("$binary" status -o json --endpoint "$(endpoint "$i")" 2>&1); [[ $response == *'"settled": true'* ]]; do
      if ! is_running "$i" && has_left "$i"; then break; fi
      if [ $SECONDS -ge $deadline ]; then
        "$binary" status --endpoint "$(endpoint "$i")" >&2 || true
        fail_with_logs "the cluster, as n$i sees it, has not settled after $ready_seconds seconds" "$i"
      fi
      sleep 0.2
    done
  done
}

# --- monitoring --------------------------------------------------------------

# monitoring_pid prints the PID of this cluster's Prometheus, and fails if it is not running.
monitoring_pid() {
  local pid
  [ -f "$monitoring/pid" ] || return 1
  pid=$(cat "$monitoring/pid")
  case $pid in
  '' | *[!0-9]*) return 1 ;;
  esac
  kill -0 "$pid" 2>/dev/null || return 1
  case "$(read_command_line "$pid") " in
  *"--storage.tsdb.path=$monitoring/data "*) printf '%s' "$pid" ;;
  *) return 1 ;;
  esac
}

# start_monitoring starts Prometheus for all members, or updates its targets if it is already
# running.
start_monitoring() {
  local deadline=$((SECONDS + 20)) pid
  if ! command -v prometheus >/dev/null; then
    print_line "MONITORING=1: prometheus is not installed here, so it is not started (Debian: apt-get install prometheus)" >&2
    return
  fi
  mkdir -p "$monitoring/data"
  sed 's/15s$/5s/' "$root/deploy/monitoring/prometheus.yml" >"$monitoring/prometheus.yml"
  cp "$root/deploy/monitoring/rules.yml" "$monitoring/rules.yml"
  write_monitoring_targets
  if monitoring_pid >/dev/null; then return; fi
  if is_listening "$(monitoring_port)"; then
    fail "prometheus needs port $(monitoring_port), which is in use by $(describe_port_owner "$(monitoring_port)"). Stop it, or choose other ports with STARLING_PORT_BASE."
  fi
  (
    trap '' HUP
    set -m
    prometheus --config.file="$monitoring/prometheus.yml" --web.listen-address="127.0.0.1:$(monitoring_port)" \
      --storage.tsdb.path="$monitoring/data" </dev/null >>"$monitoring/log" 2>&1 &
    printf '%s\n' $! >"$monitoring/pid"
  )
  pid=$(cat "$monitoring/pid")
  # Prometheus opens its port first, and responds to queries with 503 until its storage is ready.
  until responds_ok "$(monitoring_port)" /-/ready; do
    if ! kill -0 "$pid" 2>/dev/null || [ $SECONDS -ge $deadline ]; then
      tail -n 5 "$monitoring/log" >&2
      fail "prometheus is not responding: see $monitoring/log"
    fi
    sleep 0.1
  done
}

# write_monitoring_targets writes the members to the targets file, which Prometheus reloads
# automatically.
write_monitoring_targets() {
  local i
  [ -d "$monitoring" ] || return 0
  for i in $(list_members); do
    printf -- '- targets: ["127.0.0.1:%s"]\n  labels: {cluster: local, instance: n%s}\n' $((base + 10 * i)) "$i"
  done >"$monitoring/nodes.new"
  mv "$monitoring/nodes.new" "$monitoring/nodes.yml"
}

# stop_monitoring stops Prometheus.
stop_monitoring() {
  local deadline=$((SECONDS + stop_seconds)) pid
  if pid=$(monitoring_pid); then
    kill -TERM "$pid" 2>/dev/null || true
    while monitoring_pid >/dev/null; do
      [ $SECONDS -lt $deadline ] || fail "prometheus (process $pid) did not exit"
      sleep 0.1
    done
  fi
  rm -f "$monitoring/pid"
}

# print_monitoring_url prints the URL of Prometheus, if it is running.
print_monitoring_url() {
  if monitoring_pid >/dev/null; then print_line "prometheus $(monitoring_url)"; fi
}

# --- commands ----------------------------------------------------------------

up() { # N
  case $1 in
  [1-9]) ;;
  *) fail "up $1: must be 1 to $max_nodes nodes" ;;
  esac
  if has_sites; then fail "$home holds two sites: start them with sites, or delete them with wipe"; fi
  start_cluster 1 "$1"
  if [ "${MONITORING:-}" = 1 ]; then start_monitoring; fi
  endpoints
}

# start_cluster starts a range of nodes and all other members, and waits until they are stable.
start_cluster() { # FIRST LAST
  local before all i
  before=$(list_members)
  all=$( (seq "$1" "$2" && print_line "$before") | grep . | sort -u)
  # shellcheck disable=SC2086 # lists of numbers
  for i in $all; do
    launch_node "$i" ${before:-$1}
    if [ -z "$before" ]; then # the first node creates the cluster that the others join
      wait_until_ready "$1"
    fi
  done
  # shellcheck disable=SC2086
  wait_until_ready $all
  # shellcheck disable=SC2086
  wait_until_stable $all
}

# print_site_faults prints a fault for each direction between each pair of nodes of different sites.
print_site_faults() { # KIND [AMOUNT]
  local i j
  for i in 1 2 3; do
    for j in 4 5 6; do printf '%s n%s n%s %s\n' "$1" "$i" "$j" "${2:-}" "$1" "$j" "$i" "${2:-}"; done
  done
}

sites() { # MS
  local deadline
  [[ $1 =~ ^(0|[1-9][0-9]{0,3})$ ]] || fail "sites $1: the round trip must be 0 to 9999 milliseconds"
  if ! has_sites && [ -n "$(list_members)" ]; then fail "$home holds a single cluster: delete it with wipe, or choose another STARLING_HOME"; fi
  mkdir -p "$home"
  print_site_faults slow "$(($1 * 500))us" >"$delays"
  heal
  site=a start_cluster 1 3
  site=b start_cluster 4 6
  if [ ! -f "$home/linked" ]; then
    deadline=$((SECONDS + ready_seconds))
    "$binary" link add demo --endpoint "$(endpoint 1)" 2>"$home/link.log" |
      "$binary" link add demo --invitation - --timeout "${ready_seconds}s" --endpoint "$(endpoint 4)" >>"$home/link.log" 2>&1 ||
      fail "cannot link the sites: $(cat "$home/link.log")"
    until [[ $("$binary" link ls --endpoint "$(endpoint 1)") == *following* ]]; do
      [ $SECONDS -lt $deadline ] || fail_with_logs "site a does not follow site b" 1 2 3
      sleep 0.2
    done
    mv "$home/link.log" "$home/linked"
  fi
  endpoints
}

down() {
  local left
  stop_monitoring
  heal
  left=$(list_running_nodes)
  [ -n "$left" ] || return 0
  local i
  for i in $left; do
    signal_node TERM "$i"
    signal_node CONT "$i" # a paused process handles SIGTERM only after it resumes
  done
  # shellcheck disable=SC2086
  if ! wait_for_exit $stop_seconds $left; then
    for i in $(list_running_nodes); do
      print_line "n$i did not stop in $stop_seconds seconds: killing it" >&2
      signal_node KILL "$i"
    done
    # shellcheck disable=SC2086
    wait_for_exit 10 $left || fail "a node did not exit after SIGKILL"
  fi
}

start() { # I
  local existing
  require_node "$1"
  existing=$(list_members)
  [ -n "$existing" ] || fail "no node has data, so there is no cluster that n$1 could join: see up"
  # shellcheck disable=SC2086
  launch_node "$1" $existing
  wait_until_ready "$1"
}

stop() { # I
  require_node "$1"
  signal_node TERM "$1"
  signal_node CONT "$1"
  wait_for_exit $stop_seconds "$1" || fail "n$1 is still running $stop_seconds seconds after SIGTERM; see logs $1"
}

kill_node() { # I
  require_node "$1"
  signal_node KILL "$1"
  wait_for_exit 10 "$1" || fail "n$1 did not exit after SIGKILL"
}

# leave waits until the other members have recorded that node I has left, and then until it exits.
# If interrupted, it can be called again to resume.
leave() { # I
  local dir=$home/n$1
  require_node "$1"
  if ! has_data "$1" && [ -d "$dir/data.left" ]; then return 0; fi
  if is_running "$1"; then
    signal_node CONT "$1"
  elif ! has_left "$1"; then # start the node so that it can hand off its data
    # shellcheck disable=SC2046
    launch_node "$1" $(list_members)
    wait_until_joined "$1"
  fi
  if is_running "$1"; then
    "$binary" cluster leave --yes --wait --timeout "${leave_seconds}s" --endpoint "$(endpoint "$1")" >/dev/null ||
      wait_until_left "$1" || fail "n$1 has not left; see status, and logs $1"
    wait_for_exit $stop_seconds "$1" || fail "n$1 has left but is still running after $stop_seconds seconds; see logs $1"
  fi
  wait_until_left "$1" || fail "n$1 has not left; see status, and logs $1"
  rm -rf "$dir/data.left"
  mv "$dir/data" "$dir/data.left"
  write_monitoring_targets
}

# wait_until_left waits briefly for has_left, because a node stops its API before it is removed.
wait_until_left() { # I
  local deadline=$((SECONDS + 10))
  until has_left "$1"; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.2
  done
}

# has_left reports whether a running node lists the address of node I only for removed members.
has_left() { # I
  # shellcheck disable=SC2046
  { "$binary" status --removed -o json $(endpoint_flags) 2>/dev/null || true; } |
    awk -v address="\"127.0.0.1:$((base + 10 * $1))\"" '
      $1 == "\"state\":" { state = $2 }
      $1 == "\"http\":" && index($2, address) == 1 { if (state ~ /removed/) left = 1; else present = 1 }
      END { exit !(left && !present) }'
}

# replace starts node I with an empty data directory, as the replacement for the member nI.
replace() { # I
  local existing replaces=n$1
  require_node "$1"
  if is_running "$1"; then fail "n$1 is running: only a dead node can be replaced"; fi
  if has_data "$1"; then fail "n$1 has data: start it, or delete the data with wipe $1"; fi
  existing=$(list_members)
  [ -n "$existing" ] || fail "no node has data, so there is no cluster: see up"
  # shellcheck disable=SC2086
  launch_node "$1" $existing
  wait_until_ready "$1"
}

pause() { # I
  is_running "$1" || fail "n$1 is not running"
  signal_node STOP "$1"
}

resume() { # I
  is_running "$1" || fail "n$1 is not running"
  signal_node CONT "$1"
}

cut_link() { # I J
  local i pid response
  [ "$1" != "$2" ] || fail "cut $1 $2: the two nodes must be different"
  for i in "$@"; do require_node "$i"; done
  for i in "$@"; do
    if pid=$(node_pid "$i") && [[ $(read_command_line "$pid") != *" lab-node $faults "* ]]; then
      [ "$(hash_settings)" = "$(cat "$home/n$i/settings")" ] ||
        fail "cut has to restart n$i, which was started with other settings: give the same here, or start it with LAB=1"
      is_ready "$i" || fail "cut has to restart n$i, which is paused or not ready: resume it or wait, or start it with LAB=1"
      print_line "restarting n$i behind the lab's proxies" >&2
      stop "$i"
      LAB=1 start "$i"
    fi
  done
  printf 'cut n%s n%s\n' "$1" "$2" "$2" "$1" >>"$faults"
  sleep 0.05 # give the nodes time to read the file
}

cut_sites() {
  has_sites || fail "there is only one cluster: see sites"
  print_site_faults cut >>"$faults"
  sleep 0.05
}

heal() {
  if has_sites; then
    cp "$delays" "$faults.new"
    mv "$faults.new" "$faults"
  else
    [ -s "$faults" ] || return 0
    : >"$faults"
  fi
  sleep 0.05
}

add() {
  local before last next
  if has_sites; then fail "nodes cannot be added to two sites"; fi
  before=$(list_members)
  [ -n "$(list_running_nodes)" ] || fail "no node is running: see up"
  last=${before##*$'\n'}
  next=$((last + 1))
  [ $next -le $max_nodes ] || fail "there are $max_nodes nodes already"
  # shellcheck disable=SC2086
  launch_node $next $before
  write_monitoring_targets
  wait_until_ready $next
  endpoint $next
  print_line
}

endpoints() {
  local i
  if has_sites; then
    for site in a b; do
      for i in $(list_members); do printf '%s\n' "$(endpoint "$i")"; done | paste -s -d , -
    done
    return
  fi
  for i in $(list_members); do
    endpoint "$i"
    print_line
  done
  print_monitoring_url >&2 # stderr, so that scripts read only node endpoints from stdout
}

# endpoint_flags prints an --endpoint flag for each running node.
endpoint_flags() {
  local i
  for i in $(list_running_nodes); do printf -- '--endpoint %s\n' "$(endpoint "$i")"; done
}

status() {
  local i pid code=0
  if has_sites && [ -z "$site" ]; then
    for i in a b; do
      print_line "site $i"
      (site=$i status) || code=$?
    done
    return $code
  fi
  for i in $(list_members); do
    if pid=$(node_pid "$i"); then
      print_line "n$i process $pid $(endpoint "$i")"
    else
      print_line "n$i not running"
    fi
  done
  if has_sites; then
    sort -u "$faults" | grep -v '^slow' | paste -s -d , - | grep . || true
  elif [ -s "$faults" ]; then
    sort -u "$faults"
  fi
  print_monitoring_url
  [ -n "$(list_running_nodes)" ] || fail "no node is running: see up"
  # shellcheck disable=SC2046
  "$binary" status $(endpoint_flags)
}

logs() { # I [-f]
  local file=$home/n$1/log
  [ -f "$file" ] || fail "n$1 has no log"
  if [ "${2:-}" = -f ]; then tail -n 200 -f "$file"; else cat "$file"; fi
}

wipe() { # [I]
  local i
  if [ -n "${1:-}" ]; then
    if is_running "$1"; then fail "n$1 is running: stop it before removing its data"; fi
    rm -rf "$home/n$1"/{data,data.left}
    return
  fi
  down
  for i in $(seq 1 $max_nodes); do rm -rf "$home/n$i"; done
  rm -rf "$monitoring" "$faults" "$delays" "$home"/{linked,link.log}
  rmdir "$home" 2>/dev/null || true
}

main() {
  local verb=${1:-help} i j
  [ $# -eq 0 ] || shift
  case $verb in
  up) up "${1:-$default_nodes}" ;;
  sites) sites "${1:-80}" ;;
  kill | stop | start | pause | resume | leave | replace | logs)
    i=$(parse_node_number "${1:-}")
    select_site "$i"
    [ "$verb" != kill ] || verb=kill_node
    "$verb" "$i" "${2:-}"
    ;;
  cut)
    if [ "$*" = sites ]; then
      cut_sites
      return
    fi
    i=$(parse_node_number "${1:-}")
    j=$(parse_node_number "${2:-}")
    cut_link "$i" "$j"
    ;;
  wipe)
    i=${1:+$(parse_node_number "$1")}
    wipe "$i"
    ;;
  heal)
    [ $# -eq 0 ] || fail "heal takes no nodes: it ends all cuts"
    heal
    ;;
  add | down | status | endpoints) "$verb" ;;
  help | -h | --help) usage ;;
  *)
    usage >&2
    printf '\ncluster.sh: unknown verb "%s": use one of the verbs above\n' "$verb" >&2
    exit 2
    ;;
  esac
}

main "$@"
