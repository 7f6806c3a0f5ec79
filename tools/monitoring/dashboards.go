package monitoring

import (
	"bytes"
	"encoding/json"
	"strings"
)

// Dashboard is one of Grafana's.
type Dashboard struct {
	UID, Name, Description string
	// ByNode: it has a variable that chooses nodes.
	ByNode bool
	Rows   []Row
}

// Row is a question and the panels that answer it.
type Row struct {
	Title  string
	Panels []Panel
}

// Panel shows one thing.
type Panel struct {
	Title, Description string
	// Unit is Grafana's name of it.
	Unit string
	// Kind is timeseries, stat or table.
	Kind string
	// Wide is of 24 columns.
	Wide    int
	Stack   bool
	Queries []Query
	// Steps colour a stat: from a value on.
	Steps []Step
}

// Query is what a panel asks. In Expr, @ stands for the matchers of the
// dashboard's variables, and $r for the interval that fits its width.
type Query struct {
	Expr, Legend string
	// Rare says why there may be no data while all is well; "": there always is
	// under load.
	Rare string
}

// Step is a colour and the value that it begins at.
type Step struct {
	From  float64
	Color string
}

// Panels lists the panels of all rows.
func (d Dashboard) Panels() (all []Panel) {
	for _, r := range d.Rows {
		all = append(all, r.Panels...)
	}
	return all
}

// Full is a query as it stands in the dashboard.
func (d Dashboard) Full(expr string) string {
	matchers := `cluster=~"$cluster"`
	if d.ByNode {
		matchers += `,instance=~"$node"`
	}
	return strings.NewReplacer("@", matchers, "$r", "$__rate_interval").Replace(expr)
}

// Filled is a query for a program that has no variables: of all nodes, over
// windows of the given length.
func (d Dashboard) Filled(expr, window string) string {
	return strings.NewReplacer("$cluster", ".*", "$node", ".*", "$__rate_interval", window, "$__range", window).Replace(d.Full(expr))
}

type object = map[string]any

// JSON is the dashboard as Grafana provisions it.
func (d Dashboard) JSON() ([]byte, error) {
	var panels []object
	id, y := 0, 0
	for _, r := range d.Rows {
		id++
		panels = append(panels, object{"id": id, "type": "row", "title": r.Title, "collapsed": false, "panels": []any{},
			"gridPos": object{"x": 0, "y": y, "w": 24, "h": 1}})
		y++
		x, high := 0, 0
		for _, p := range r.Panels {
			height := 8
			if p.Kind == "stat" {
				height = 4
			}
			if x+p.Wide > 24 {
				x, y, high = 0, y+high, 0
			}
			id++
			panels = append(panels, d.panel(p, id, object{"x": x, "y": y, "w": p.Wide, "h": height}))
			x, high = x+p.Wide, max(high, height)
		}
		y += high
	}
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	err := e.Encode(object{
		"uid": d.UID, "title": "Starling: " + d.Name, "description": d.Description + " " + rendered, "tags": []string{"starling"},
		"schemaVersion": 38, "version": 1, "editable": false, "refresh": "10s", "timezone": "browser", "graphTooltip": 1,
		"time": object{"from": "now-1h", "to": "now"}, "panels": panels, "templating": object{"list": d.variables()},
		"annotations": object{"list": []any{}},
		"links": []object{{"type": "dashboards", "title": "Starling", "tags": []string{"starling"}, "asDropdown": false,
			"includeVars": true, "keepTime": true, "icon": "dashboard", "targetBlank": false, "tooltip": ""}},
	})
	return b.Bytes(), err
}

var source = object{"type": "prometheus", "uid": "${datasource}"}

func (d Dashboard) variables() []object {
	list := []object{{"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus", "hide": 0}}
	ask := func(name, label, query string) {
		list = append(list, object{"name": name, "label": label, "type": "query", "datasource": source,
			"query": object{"query": query, "refId": name}, "refresh": 2, "sort": 1,
			"includeAll": true, "multi": true, "allValue": ".*", "current": object{"text": "All", "value": "$__all"}})
	}
	ask("cluster", "Cluster", "label_values(up{job=\"starling\"}, cluster)")
	if d.ByNode {
		ask("node", "Node", "label_values(up{job=\"starling\",cluster=~\"$cluster\"}, instance)")
	}
	return list
}

func (d Dashboard) panel(p Panel, id int, at object) object {
	steps := []object{{"color": "green", "value": nil}}
	if p.Kind != "stat" {
		steps[0]["color"] = "blue"
	}
	for _, s := range p.Steps {
		steps = append(steps, object{"color": s.Color, "value": s.From})
	}
	custom := object{}
	if p.Kind == "timeseries" {
		custom = object{"lineWidth": 1, "fillOpacity": 8, "showPoints": "never", "spanNulls": false}
		if p.Stack {
			custom["stacking"], custom["fillOpacity"] = object{"mode": "normal"}, 40
		}
	}
	var targets []object
	for i, q := range p.Queries {
		t := object{"refId": string(rune('A' + i)), "expr": d.Full(q.Expr), "legendFormat": q.Legend, "datasource": source}
		if p.Kind == "table" || p.Kind == "stat" {
			t["instant"], t["range"] = true, false
		}
		if p.Kind == "table" {
			t["format"] = "table"
		}
		targets = append(targets, t)
	}
	transformations := []object{}
	if p.Kind == "table" {
		transformations = append(transformations, object{"id": "organize", "options": object{"excludeByName": object{"Time": true, "Value": true}}})
	}
	return object{"id": id, "type": p.Kind, "transformations": transformations, "title": p.Title, "description": p.Description, "gridPos": at, "datasource": source,
		"targets": targets, "options": panelOptions(p.Kind),
		"fieldConfig": object{"overrides": []any{}, "defaults": object{"unit": p.Unit, "min": 0, "custom": custom,
			"noValue": "none", "thresholds": object{"mode": "absolute", "steps": steps}}}}
}

func panelOptions(kind string) object {
	switch kind {
	case "stat":
		return object{"colorMode": "background", "graphMode": "none", "textMode": "value_and_name",
			"reduceOptions": object{"calcs": []string{"lastNotNull"}, "fields": "", "values": false}}
	case "table":
		return object{"showHeader": true, "sortBy": []object{{"displayName": "severity", "desc": false}}}
	default:
		return object{"legend": object{"displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": []string{}},
			"tooltip": object{"mode": "multi", "sort": "desc"}}
	}
}

// Dashboards are all of them. Each asks its questions in the order in which
// somebody who was just woken would.
func Dashboards() []Dashboard { return []Dashboard{overview(), node(), convergence(), storage()} }

// graph is a panel of lines, a third of the width.
func graph(title, unit, description string, queries ...Query) Panel {
	return Panel{Title: title, Unit: unit, Description: description, Kind: "timeseries", Wide: 8, Queries: queries}
}

func stat(title, unit, description string, steps []Step, q Query) Panel {
	return Panel{Title: title, Unit: unit, Description: description, Kind: "stat", Wide: 4, Steps: steps, Queries: []Query{q}}
}

// quarter is a panel of a row of four.
func (p Panel) quarter() Panel {
	p.Wide = 6
	return p
}

func (p Panel) stacked() Panel {
	p.Stack = true
	return p
}

func warnAt(v float64) []Step { return []Step{{v, "orange"}} }

func alarmAt(v float64) []Step { return []Step{{v, "red"}} }

func overview() Dashboard {
	return Dashboard{UID: "starling-overview", Name: "Overview",
		Description: "Is it serving, and if not, which node, and what to do?",
		Rows: []Row{
			{"Is all well?", []Panel{
				stat("Nodes that do not answer", "short", "Nodes that Prometheus could not scrape. One is borne by the others; do not stop another one.", warnAt(1),
					Query{Expr: `count by (cluster) (up{job="starling",@}) - sum by (cluster) (up{job="starling",@})`, Legend: "{{cluster}}"}),
				stat("Partitions without a quorum", "short", "Partitions of whose owners no majority is alive, in the worst view that a node has. Requests of their keys fail, or go on with fallbacks alone.", alarmAt(1),
					Query{Expr: `cluster:starling_ring_partitions:max{owners="no_quorum",@}`, Legend: "{{cluster}}"}),
				stat("Requests that fail", "percentunit", "Share of the requests about keys that were answered with 500 and above, over 5 minutes.", []Step{{0.001, "orange"}, {0.01, "red"}},
					Query{Expr: `cluster:starling_http_errors:ratio_rate5m{@}`, Legend: "{{cluster}}"}),
				stat("Slowest hundredth", "s", "99 of 100 requests about keys are answered within this, over 5 minutes, for the slowest operation.", []Step{{0.1, "orange"}, {0.5, "red"}},
					Query{Expr: `max by (cluster) (cluster:starling_http_request_duration_seconds:p99_5m{op=~"get|head|put|delete|add",@})`, Legend: "{{cluster}}"}),
				stat("Hints kept", "short", "Writes that nodes keep for others that were away. They fall to 0 within minutes once those are back.", warnAt(1),
					Query{Expr: `cluster:starling_hints:sum{@}`, Legend: "{{cluster}}"}),
				stat("Oldest proof", "s", "For the pair of replicas that was compared longest ago: how long ago it was proven equal. Seconds are normal; an hour is not.", []Step{{300, "orange"}, {3600, "red"}},
					Query{Expr: `cluster:starling_antientropy_oldest_proof_seconds:max{@}`, Legend: "{{cluster}}"}),
				{Title: "Alerts that fire", Kind: "table", Unit: "none", Wide: 24, Description: "What is wrong now, critical first. docs/runbooks has a page for each that says what to do.",
					Queries: []Query{{Expr: `count by (alertname, severity, cluster, instance, subject) (ALERTS{alertstate="firing",@})`, Rare: "nothing is wrong"}}},
				{Title: "Findings", Kind: "timeseries", Unit: "short", Wide: 24, Stack: true, Description: "What the nodes found wrong, and when. starling doctor says what each means and what to do.",
					Queries: []Query{{Expr: `max by (finding, subject) (starling_finding{severity!="note",@})`, Legend: "{{finding}} {{subject}}", Rare: "nothing is wrong"}}},
			}},
			{"What do clients notice?", []Panel{
				graph("Requests", "reqps", "Requests about keys, by operation.",
					Query{Expr: `sum by (op) (rate(starling_http_requests_total{op!="admin",@}[$r]))`, Legend: "{{op}}"}).stacked(),
				graph("Errors by code", "reqps", "Requests that were answered with 500 and above. 503: no quorum, or refused; 504: too late; 507: a disk is full.",
					Query{Expr: `sum by (code) (rate(starling_http_requests_total{op!="admin",code=~"5..",@}[$r]))`, Legend: "{{code}}"}).stacked(),
				graph("Latency", "s", "Half of the requests, and 99 of 100, are answered within this.",
					Query{Expr: `max by (op) (cluster:starling_http_request_duration_seconds:p99_5m{@})`, Legend: "p99 {{op}}"},
					Query{Expr: `max by (op) (cluster:starling_http_request_duration_seconds:p50_5m{@})`, Legend: "p50 {{op}}"}),
				graph("Failed quorums by reason", "reqps", "Requests that did not get as many answers as they asked for, and why. unreachable: owners are down; timeout: owners are slow.",
					Query{Expr: `sum by (op, reason) (cluster:starling_quorum_failures:rate5m{@})`, Legend: "{{op}} {{reason}}"}),
				graph("Requests refused", "reqps", "Refused before they began because a node was as busy as it may be, by what ran out. Nothing happened to them.",
					Query{Expr: `sum by (instance, bound) (rate(starling_http_refused_total{@}[$r])) > 0`, Legend: "{{instance}} {{bound}}", Rare: "nothing is refused"}),
				graph("Siblings a read finds", "short", "99 of 100 reads find at most so many values of a key. Beyond 20 clients write without context.",
					Query{Expr: quantile(0.99, "cluster", "starling_http_siblings_per_read", `{@}[$r]`), Legend: "{{cluster}}"}),
			}},
			{"Which node?", []Panel{
				graph("Nodes that answer", "short", "1 while Prometheus can scrape the node. A gap is a node that is down.",
					Query{Expr: `up{job="starling",@}`, Legend: "{{instance}}"}),
				graph("Members held for dead", "short", "How many members each node believes to be down. One line alone: that node is cut off. All lines: a member is down.",
					Query{Expr: `sum by (instance) (starling_members{alive="false",state!="removed",@})`, Legend: "as {{instance}} sees it"}),
				graph("Latency by node", "s", "99 of 100 requests to the node are answered within this. One line above the others: that node, or its way to the others, is slow.",
					Query{Expr: `max by (instance) (instance:starling_http_request_duration_seconds:p99_5m{@})`, Legend: "{{instance}}"}),
				graph("Hints by target", "short", "Writes kept for each node. Rises while the node is away, falls when it is back, and is 0 when all is well.",
					Query{Expr: `sum by (peer) (starling_hints_pending{@})`, Legend: "for {{peer}}"}).stacked(),
				graph("Partitions by their owners", "short", "The whole ring in the worst view of a node: all_alive is as it should be; some_down has owners down and still a majority; no_quorum has none.",
					Query{Expr: `max by (owners) (cluster:starling_ring_partitions:max{@})`, Legend: "{{owners}}"}),
				graph("Partitions that move", "short", "Partitions that a node is being filled with. Falls to 0 when a join or leave is through. Flat above 0: something is stuck.",
					Query{Expr: `sum by (instance) (starling_pending_partitions{@})`, Legend: "to {{instance}}"}).stacked(),
			}},
		}}
}

func node() Dashboard {
	return Dashboard{UID: "starling-node", Name: "Node", ByNode: true,
		Description: "Why is this node slow, or alone?",
		Rows: []Row{
			{"Is it taking part?", []Panel{
				graph("Ready and alive", "short", "1 while the node answers, and while it has joined and is not stopping.",
					Query{Expr: `up{job="starling",@}`, Legend: "{{instance}} answers"}, Query{Expr: `starling_node_ready{@}`, Legend: "{{instance}} ready"}),
				graph("Partitions owned", "short", "Partitions of which the node is an owner with complete data. Steps are joins, leaves and weights.",
					Query{Expr: `starling_owned_partitions{@}`, Legend: "{{instance}}"}),
				graph("Peers up and down", "short", "How often a minute the node found another one alive or down. Without any restart, this is a network that comes and goes.",
					Query{Expr: `60 * sum by (instance, to) (rate(starling_liveness_changes_total{@}[$r]))`, Legend: "{{instance}} {{to}}"}),
			}},
			{"Is it busy?", []Panel{
				graph("Requests", "reqps", "Requests about keys that the node answers.",
					Query{Expr: `instance:starling_http_requests:rate5m{@}`, Legend: "{{instance}}"}).quarter(),
				graph("Requests that fail", "percentunit", "Share of them that the node answers with 500 and above. One line alone: take that node out of the load balancer.",
					Query{Expr: `instance:starling_http_errors:ratio_rate5m{@}`, Legend: "{{instance}}"}).quarter(),
				graph("Requests in flight", "percentunit", "Requests being served, and bytes of their values, as a share of what the node takes at once. At 100 % it refuses more.",
					Query{Expr: `starling_http_inflight_requests{@} / starling_http_inflight_requests_limit{@}`, Legend: "{{instance}} requests"},
					Query{Expr: `starling_http_inflight_bytes{@} / starling_http_inflight_limit_bytes{@}`, Legend: "{{instance}} bytes"}).quarter(),
				graph("Connections", "short", "Open connections of clients, and to and from peers.",
					Query{Expr: `starling_http_connections{@}`, Legend: "{{instance}} clients"}, Query{Expr: `sum by (instance) (starling_rpc_connections{@})`, Legend: "{{instance}} peers"}).quarter(),
			}},
			{"Do its peers answer it?", []Panel{
				graph("Replica latency by peer", "s", "99 of 100 reads and writes that nodes send the peer are answered within this. The peer that is slow is slow for all.",
					Query{Expr: `max by (peer, op) (cluster:starling_replica_request_duration_seconds:p99_5m{cluster=~"$cluster",op=~"read|replicate|forward"})`, Legend: "{{peer}} {{op}}"}),
				graph("Replica requests that fail", "percentunit", "Share of the node's requests to the peer that failed: unreachable, too late, refused.",
					Query{Expr: `instance:starling_replica_errors:ratio_rate5m{@}`, Legend: "{{instance}} to {{peer}}"}),
				graph("Breakers", "short", "0: the peer is asked. 2: it is given up, and tried now and then. 1: it is being tried.",
					Query{Expr: `starling_peer_breaker{@}`, Legend: "{{instance}} to {{peer}}"}),
				graph("Traffic between nodes", "Bps", "What the node sends to and receives from its peers.",
					Query{Expr: `sum by (instance, direction) (rate(starling_rpc_bytes_total{@}[$r]))`, Legend: "{{instance}} {{direction}}"}),
				graph("Traffic by method", "Bps", "What the bytes between nodes are for. push, fetch, pull, keys: repairs and transfers; the others: requests of clients.",
					Query{Expr: `sum by (method) (rate(starling_rpc_message_bytes_total{direction="out",@}[$r])) > 0`, Legend: "{{method}}"}).stacked(),
				graph("Calls by method", "reqps", "Calls that the node makes to others.",
					Query{Expr: `sum by (method) (rate(starling_rpc_requests_total{side="client",@}[$r])) > 0`, Legend: "{{method}}"}).stacked(),
			}},
			{"Is its machine well?", []Panel{
				graph("CPU", "short", "Processors that the node keeps busy.",
					Query{Expr: `instance:starling_process_cpu:rate5m{@}`, Legend: "{{instance}}"}),
				graph("Time waited for a processor", "s", "99 of 100 goroutines that could run ran within this. More than some milliseconds: the machine has too few processors for its work.",
					Query{Expr: quantile(0.99, "instance", "go_sched_latencies_seconds", `{job="starling",@}[$r]`), Legend: "{{instance}}"}),
				graph("Memory", "bytes", "What the system gave the process, and the heap in use.",
					Query{Expr: `process_resident_memory_bytes{job="starling",@}`, Legend: "{{instance}}"}, Query{Expr: `go_memstats_heap_inuse_bytes{job="starling",@}`, Legend: "{{instance}} heap"}),
				graph("Garbage collection", "s", "Time a second that the process stood still for garbage collections.",
					Query{Expr: `rate(go_gc_duration_seconds_sum{job="starling",@}[$r])`, Legend: "{{instance}}"}),
				graph("File descriptors", "percentunit", "Open file descriptors as a share of what the process may have.",
					Query{Expr: `process_open_fds{job="starling",@} / process_max_fds{job="starling",@}`, Legend: "{{instance}}"}),
				graph("Clock", "s", "How far the node's clock is from Prometheus' own. Buckets with conflicts=lww and TTLs go by it.",
					Query{Expr: `abs(starling_clock_seconds{@} - timestamp(starling_clock_seconds{@}))`, Legend: "{{instance}}"}),
			}},
		}}
}

func convergence() Dashboard {
	return Dashboard{UID: "starling-convergence", Name: "Convergence", ByNode: true,
		Description: "Are the replicas equal, and if not, when will they be?",
		Rows: []Row{
			{"Are the replicas equal?", []Panel{
				graph("Pairs not known to be equal", "percentunit", "Share of the pairs of owners that something has changed since they were last proven equal. Under writes some always are; with a node down, its pairs stay.",
					Query{Expr: `cluster:starling_antientropy_open_pairs:ratio{cluster=~"$cluster"}`, Legend: "{{cluster}}"}),
				graph("Oldest proof", "s", "For each node: how long ago the pair was compared that it compared longest ago. Stays low; rises in a straight line for pairs with a node that is down.",
					Query{Expr: `starling_antientropy_oldest_proof_seconds{@}`, Legend: "{{instance}}"}),
				graph("Comparisons by result", "ops", "Comparisons of partitions with other owners. equal is the rule; repaired found differences and shipped them; failed could not compare.",
					Query{Expr: `sum by (result) (rate(starling_antientropy_exchanges_total{@}[$r]))`, Legend: "{{result}}"}).stacked(),
				graph("Objects shipped by repair", "ops", "Objects that differed between replicas and were sent. Falls to 0 when all is equal.",
					Query{Expr: `sum by (direction) (rate(starling_antientropy_shipped_keys_total{@}[$r]))`, Legend: "{{direction}}"}),
				graph("Bytes shipped by repair", "Bps", "Bytes of these objects. Bounded by antientropy_bytes_per_second, and less while clients are busy.",
					Query{Expr: `sum by (direction) (rate(starling_antientropy_shipped_bytes_total{@}[$r]))`, Legend: "{{direction}}"}),
				graph("Stale owners that reads found", "ops", "Reads that met an owner with an older value, by what became of its repair.",
					Query{Expr: `sum by (result) (rate(starling_read_repairs_total{@}[$r]))`, Legend: "{{result}}"}),
			}},
			{"Is anybody owed a write?", []Panel{
				graph("Hints kept", "short", "Writes that each node keeps for others.",
					Query{Expr: `starling_store_hints{@}`, Legend: "at {{instance}}"}).stacked(),
				graph("Hints by target", "short", "The same, by the node that they are for.",
					Query{Expr: `sum by (peer) (starling_hints_pending{@})`, Legend: "for {{peer}}"}).stacked(),
				graph("Room for hints used", "percentunit", "At 100 % writes that need a fallback are refused.",
					Query{Expr: `starling_store_hint_bytes{@} / (starling_store_hints_limit_bytes{@} > 0)`, Legend: "{{instance}}"}),
				graph("Hints stored and delivered", "ops", "Hints that were put aside, and that were delivered or handed on. Delivered above stored: it gets better.",
					Query{Expr: `sum(rate(starling_store_hints_stored_total{@}[$r]))`, Legend: "stored"}, Query{Expr: `sum(rate(starling_store_hints_deleted_total{@}[$r]))`, Legend: "delivered"}),
				graph("Deliveries by result", "ops", "Tries to deliver hints. busy: the target asked to wait; failed: it could not be reached, or refused.",
					Query{Expr: `sum by (peer, result) (rate(starling_hint_deliveries_total{@}[$r])) > 0`, Legend: "to {{peer}} {{result}}", Rare: "nobody was away"}),
				graph("Pace of deliveries", "Bps", "Bytes a second that deliveries may have now: less while clients keep the node busy.",
					Query{Expr: `starling_hint_rate_bytes_per_second{@}`, Legend: "{{instance}}"}),
			}},
			{"Does data move?", []Panel{
				graph("Partitions to be filled", "short", "Partitions that the node is to own and does not hold yet. Falls to 0; flat above 0 is stuck.",
					Query{Expr: `starling_pending_partitions{@}`, Legend: "{{instance}}"}).stacked(),
				graph("Filling", "percentunit", "How much of what the node is being filled with is here, by bytes.",
					Query{Expr: `starling_transfer_done_bytes{@} / (starling_transfer_bytes{@} > 0)`, Legend: "{{instance}}", Rare: "nothing moves"}),
				graph("Received", "Bps", "What nodes receive to fill their partitions.",
					Query{Expr: `sum by (instance) (rate(starling_transfer_received_total{unit="bytes",@}[$r]))`, Legend: "{{instance}}"}),
				graph("Old copies", "short", "Copies that are to go and wait until every owner is proven to lack nothing of them.",
					Query{Expr: `starling_old_copies{@}`, Legend: "{{instance}}"}).stacked(),
			}},
			{"Do deleted keys go?", []Panel{
				graph("Deleted keys", "short", "Keys that hold nothing but the note of their delete, copies counted. They go once nobody can bring them back.",
					Query{Expr: `sum by (instance) (starling_store_tombstones{@} >= 0)`, Legend: "{{instance}}"}).stacked(),
				graph("What blocks the purge", "short", "Members that keep deleted keys from being purged, as nodes see it. starling convergence names them.",
					Query{Expr: `starling_purge_blockers{@}`, Legend: "{{instance}}"}),
				graph("Purged", "ops", "Deleted keys that were purged from stores.",
					Query{Expr: `sum(rate(starling_store_purged_total{@}[$r]))`, Legend: "purged"}),
			}},
		}}
}

func storage() Dashboard {
	return Dashboard{UID: "starling-storage", Name: "Storage", ByNode: true,
		Description: "Does the disk keep up, and how long will it last?",
		Rows: []Row{
			{"Is there room?", []Panel{
				graph("Free disk space", "percentunit", "Share of the disk that is free above the floor at which writes are refused.",
					Query{Expr: `instance:starling_store_disk_free:ratio{@}`, Legend: "{{instance}}"}),
				graph("Disk", "bytes", "What the store takes. Compare with the disk to see whether it is the store that fills it.",
					Query{Expr: `starling_store_disk_used_bytes{@}`, Legend: "{{instance}}"}),
				graph("Values refused for want of space", "short", "1 while the node refuses new values.",
					Query{Expr: `starling_store_disk_full{@}`, Legend: "{{instance}}"}),
			}},
			{"Does the disk keep up?", []Panel{
				graph("Wait for the disk", "s", "99 of 100 writes are on disk within this after they were applied.",
					Query{Expr: `instance:starling_store_sync_wait_seconds:p99_5m{@}`, Legend: "{{instance}}"}),
				graph("Time of a sync", "s", "Half of the syncs of the log, and 99 of 100, take at most this. One sync serves many writes.",
					Query{Expr: quantile(0.99, "instance", "starling_store_wal_fsync_seconds", `{@}[$r]`), Legend: "p99 {{instance}}"},
					Query{Expr: quantile(0.5, "instance", "starling_store_wal_fsync_seconds", `{@}[$r]`), Legend: "p50 {{instance}}"}),
				graph("Syncs", "ops", "Syncs of the log. Fewer than writes: they share them.",
					Query{Expr: `rate(starling_store_wal_fsyncs_total{@}[$r])`, Legend: "{{instance}}"}),
				graph("Writes held up", "percentunit", "Share of the time in which writes waited for memtables or level 0.",
					Query{Expr: `rate(starling_store_write_stall_seconds_total{@}[$r])`, Legend: "{{instance}}"}),
				graph("Slow operations and errors", "short", "Disk operations an hour that hung for seconds, background work that failed, damaged blocks. All 0 on a sound disk.",
					Query{Expr: `3600 * rate(starling_store_slow_disk_total{@}[$r])`, Legend: "{{instance}} slow"},
					Query{Expr: `3600 * rate(starling_store_background_errors_total{@}[$r])`, Legend: "{{instance}} failed"},
					Query{Expr: `3600 * rate(starling_store_corruption_events_total{@}[$r])`, Legend: "{{instance}} damaged"}),
				graph("Age of the scrub", "s", "Time since the last complete scrub began. It stays below scrub_interval, 7 days by default.",
					Query{Expr: `starling_scrub_age_seconds{@}`, Legend: "{{instance}}"}),
				graph("Scrub reads", "Bps", "Bytes that the scrub reads from the disk.",
					Query{Expr: `rate(starling_scrub_read_bytes_total{@}[$r])`, Legend: "{{instance}}"}),
				graph("WAL bytes", "Bps", "Bytes written to the write-ahead log.",
					Query{Expr: `rate(starling_store_wal_bytes_total{@}[$r])`, Legend: "{{instance}}"}),
			}},
			{"Does compaction keep up?", []Panel{
				graph("Compaction debt", "bytes", "Bytes that wait to be compacted. It may rise under load, and must fall after it, though not to 0: an idle node may keep a few hundred MB.",
					Query{Expr: `starling_store_compaction_debt_bytes{@}`, Legend: "{{instance}}"}),
				graph("Level 0", "short", "Tables of level 0 that a read may visit. Beyond 20 reads get slow, at 36 writes stop.",
					Query{Expr: `starling_store_l0_sublevels{@}`, Legend: "{{instance}}"}),
				graph("Compaction", "Bps", "Bytes that flushes and compactions write.",
					Query{Expr: `rate(starling_store_flushed_bytes_total{@}[$r])`, Legend: "{{instance}} flushed"},
					Query{Expr: `rate(starling_store_compaction_written_bytes_total{@}[$r])`, Legend: "{{instance}} compacted"}),
				graph("Pacing", "percentunit", "Time that flushes and compactions rest, so as not to delay requests. They stop resting when they fall behind.",
					Query{Expr: `rate(starling_store_paced_seconds_total{@}[$r])`, Legend: "{{instance}}"}),
			}},
			{"Are reads cheap?", []Panel{
				graph("Blocks found in the cache", "percentunit", "Low, with a disk that is busy: more cache_bytes help.",
					Query{Expr: `instance:starling_store_block_cache_hits:ratio_rate5m{@}`, Legend: "{{instance}}", Rare: "no block was read, as all is in memtables"}),
				graph("Memory of the store", "bytes", "Cached blocks, hashes and memtables, which share cache_bytes.",
					Query{Expr: `starling_store_block_cache_bytes{@}`, Legend: "{{instance}} blocks"}, Query{Expr: `starling_store_memtable_bytes{@}`, Legend: "{{instance}} memtables"},
					Query{Expr: `starling_store_hash_cache_bytes{@}`, Legend: "{{instance}} hashes"}),
				graph("Tables a read may visit", "short", "Read amplification: levels, and sublevels of level 0, that hold something.",
					Query{Expr: `starling_store_read_amplification{@}`, Legend: "{{instance}}"}),
				graph("Levels", "bytes", "Where the data lies. Most of it belongs into the lowest level.",
					Query{Expr: `sum by (level) (starling_store_level_bytes{@})`, Legend: "level {{level}}"}).stacked(),
			}},
		}}
}
