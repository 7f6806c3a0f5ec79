package monitoring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

// Dashboard describes a Grafana dashboard.
type Dashboard struct {
	UID, Name, Description string
	// ByNode is true if the dashboard has a variable for selecting nodes.
	ByNode bool
	Rows   []Row
}

// Row is a titled group of panels.
type Row struct {
	Title  string
	Panels []Panel
}

// Panel describes a Grafana panel.
type Panel struct {
	Title, Description string
	// Unit is a Grafana unit ID, such as "bytes" or "reqps".
	Unit string
	// Kind is timeseries, stat or table.
	Kind string
	// Width is the panel's width in Grafana's 24-column grid.
	Width   int
	Stack   bool
	Queries []Query
	// Steps are the colour thresholds of a stat panel.
	Steps []Step
}

// Query is a panel's PromQL query. In Expr, @ expands to the label matchers for the dashboard's
// variables, and $r expands to $__rate_interval.
type Query struct {
	Expr, Legend string
	// EmptyReason explains why the query may return no data in a healthy cluster. If it is empty,
	// the query must return data under load.
	EmptyReason string
}

var grouping = regexp.MustCompile(`by \(([^)]*?)(, le)?\)`)

// query returns a query whose legend shows the labels by which expr first groups, or the node if it
// does not group.
func query(expr string) Query {
	labels := "instance"
	if m := grouping.FindStringSubmatch(expr); m != nil {
		labels = m[1]
	}
	return Query{Expr: expr, Legend: "{{" + strings.ReplaceAll(labels, ", ", "}} {{") + "}}"}
}

// as surrounds the legend with further text. The verb %s in format stands for the labels.
func (q Query) as(format string) Query {
	q.Legend = fmt.Sprintf(format, q.Legend)
	return q
}

func (q Query) emptyIf(reason string) Query {
	q.EmptyReason = reason
	return q
}

// Step is a colour threshold.
type Step struct {
	From  float64
	Color string
}

// Panels returns the panels of all rows.
func (d Dashboard) Panels() (all []Panel) {
	for _, r := range d.Rows {
		all = append(all, r.Panels...)
	}
	return all
}

// Expand expands the placeholders in expr to the query that appears in the dashboard.
func (d Dashboard) Expand(expr string) string {
	matchers := `cluster=~"$cluster"`
	if d.ByNode {
		matchers += `,instance=~"$node"`
	}
	return strings.NewReplacer("@", matchers, "$r", "$__rate_interval").Replace(expr)
}

// ExpandPlain expands expr to plain PromQL without Grafana variables. The result selects all nodes
// and uses the given range window.
func (d Dashboard) ExpandPlain(expr, window string) string {
	return strings.NewReplacer("$cluster", ".*", "$node", ".*", "$__rate_interval", window, "$__range", window).
		Replace(d.Expand(expr))
}

type object = map[string]any

// JSON returns the dashboard in Grafana's provisioning format.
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
			if x+p.Width > 24 {
				x, y, high = 0, y+high, 0
			}

			id++
			panels = append(panels, d.panel(p, id, object{"x": x, "y": y, "w": p.Width, "h": height}))
			x = x + p.Width
			high = max(high, height)
		}
		y += high
	}

	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")

	err := e.Encode(object{
		"uid": d.UID, "title": "Starling: " + d.Name,
		"description": d.Description + " " + generatedNotice, "tags": []string{"starling"},
		"schemaVersion": 38, "version": 1, "editable": false, "refresh": "10s",
		"timezone": "browser", "graphTooltip": 1,
		"time": object{"from": "now-1h", "to": "now"}, "panels": panels, "templating": object{"list": d.variables()},
		"annotations": object{"list": []any{}},
		"links": []object{{"type": "dashboards", "title": "Starling", "tags": []string{"starling"}, "asDropdown": false,
			"includeVars": true, "keepTime": true, "icon": "dashboard", "targetBlank": false, "tooltip": ""}},
	})

	return b.Bytes(), err
}

var source = object{"type": "prometheus", "uid": "${datasource}"}

func (d Dashboard) variables() []object {
	list := []object{{
		"name":  "datasource",
		"label": "Data source",
		"type":  "datasource",
		"query": "prometheus",
		"hide":  0,
	}}

	addVariable := func(name, label, values string) {
		list = append(list, object{"name": name, "label": label, "type": "query", "datasource": source,
			"query": object{"query": values, "refId": name}, "refresh": 2, "sort": 1,
			"includeAll": true, "multi": true, "allValue": ".*", "current": object{"text": "All", "value": "$__all"}})
	}

	addVariable("cluster", "Cluster", "label_values(up{job=\"starling\"}, cluster)")
	if d.ByNode {
		addVariable("node", "Node", "label_values(up{job=\"starling\",cluster=~\"$cluster\"}, instance)")
	}
	return list
}

// A panel without data shows this text and color.
const noDataText, noDataColor = "No data", "gray"

func (d Dashboard) panel(p Panel, id int, at object) object {
	// Grafana gives a missing value the color of the first step, so that step must not be green.
	steps := []object{{"color": "blue", "value": nil}}
	mappings := []object{}
	if p.Kind == "stat" {
		steps = []object{{"color": noDataColor, "value": nil}, {"color": "green", "value": 0}}
		mappings = append(mappings, object{"type": "special", "options": object{
			"match":  "null+nan",
			"result": object{"text": noDataText, "color": noDataColor},
		}})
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
		t := object{
			"refId":        string(rune('A' + i)),
			"expr":         d.Expand(q.Expr),
			"legendFormat": q.Legend,
			"datasource":   source,
		}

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
		transformations = append(transformations, object{
			"id":      "organize",
			"options": object{"excludeByName": object{"Time": true, "Value": true}},
		})
	}

	return object{
		"id": id, "type": p.Kind, "transformations": transformations, "title": p.Title,
		"description": p.Description, "gridPos": at, "datasource": source,
		"targets": targets, "options": panelOptions(p.Kind),
		"fieldConfig": object{"overrides": []any{}, "defaults": object{"unit": p.Unit, "min": 0, "custom": custom,
			"noValue": noDataText, "mappings": mappings, "thresholds": object{"mode": "absolute", "steps": steps}}},
	}
}

func panelOptions(kind string) object {
	switch kind {
	case "stat":
		return object{"colorMode": "background", "graphMode": "none", "textMode": "value_and_name",
			"reduceOptions": object{"calcs": []string{"last"}, "fields": "", "values": false}}
	case "table":
		return object{"showHeader": true, "sortBy": []object{{"displayName": "severity", "desc": false}}}
	default:
		return object{
			"legend":  object{"displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": []string{}},
			"tooltip": object{"mode": "multi", "sort": "desc"},
		}
	}
}

// Dashboards returns all dashboards. Their rows are ordered as an on-call engineer would check
// them.
func Dashboards() []Dashboard { return []Dashboard{overview(), node(), convergence(), storage()} }

// graph returns a time series panel that is one third of the dashboard wide.
func graph(title, unit, description string, queries ...Query) Panel {
	return Panel{
		Title:       title,
		Unit:        unit,
		Description: description,
		Kind:        "timeseries",
		Width:       8,
		Queries:     queries,
	}
}

// stat returns a panel with one tile per cluster. A cluster without data gets the value NaN,
// because its tile would otherwise disappear and leave only the tiles of healthy clusters.
func stat(title, unit, description string, steps []Step, expr string) Panel {
	expr += ` or on (cluster) max by (cluster) (up{job="starling",@}) * NaN`
	p := graph(title, unit, description, Query{Expr: expr, Legend: "{{cluster}}"})
	p.Kind, p.Width, p.Steps = "stat", 4, steps
	return p
}

// quarterWidth returns p resized to a quarter of the dashboard's width.
func (p Panel) quarterWidth() Panel {
	p.Width = 6
	return p
}

func (p Panel) stacked() Panel {
	p.Stack = true
	return p
}

func warnAt(v float64) []Step { return []Step{{v, "orange"}} }

func alarmAt(v float64) []Step { return []Step{{v, "red"}} }

func overview() Dashboard {
	return Dashboard{
		UID:         "starling-overview",
		Name:        "Overview",
		Description: "Cluster availability, client impact, and which node is at fault.",
		Rows: []Row{
			{"Summary", []Panel{
				stat("Nodes down", "short",
					"Nodes that Prometheus could not scrape. The cluster tolerates one node being down; "+
						"do not stop another.",
					warnAt(1),
					`count by (cluster) (up{job="starling",@}) - sum by (cluster) (up{job="starling",@})`),
				stat("Partitions without a quorum", "short",
					"Partitions without a live majority of owners, according to the most pessimistic node. "+
						"Requests for their keys fail or use only fallback nodes.",
					alarmAt(1),
					`cluster:starling_ring_partitions:max{owners="no_quorum",@}`),
				stat("Error rate", "percentunit",
					"Share of HTTP key requests, operations in batches and Redis commands that failed "+
						"in the last 5 minutes.",
					[]Step{{0.001, "orange"}, {0.01, "red"}},
					`cluster:starling_errors:ratio_rate5m{@}`),
				stat("p99 latency", "s",
					"99th percentile latency of the slowest type of key request over the last 5 minutes.",
					[]Step{{0.1, "orange"}, {0.5, "red"}},
					`max by (cluster) `+
						`(cluster:starling_http_request_duration_seconds:p99_5m`+
						`{op=~"get|head|put|delete|add|patch|range",@}`+
						` or cluster:starling_redis_command_duration_seconds:p99_5m{op=~"read|write",@})`),
				stat("Stored hints", "short",
					"Writes stored for nodes that were unavailable. "+
						"The count drops to 0 within minutes after those nodes return.",
					warnAt(1),
					`cluster:starling_hints:sum{@}`),
				stat("Time since last sync", "s",
					"Longest time since any pair of replicas was verified as in sync. Seconds are normal; "+
						"an hour indicates a problem.",
					[]Step{{300, "orange"}, {3600, "red"}},
					`cluster:starling_antientropy_oldest_proof_seconds:max{@}`),
				{
					Title:       "Firing alerts",
					Kind:        "table",
					Unit:        "none",
					Width:       24,
					Description: "Currently firing alerts, critical first. Each has a runbook in docs/runbooks.",
					Queries: []Query{{
						Expr: `count by (alertname, severity, cluster, instance, ` +
							`subject) (ALERTS{alertstate="firing",@})`,
						EmptyReason: "nothing is wrong",
					}},
				},
				{
					Title:       "Findings",
					Kind:        "timeseries",
					Unit:        "short",
					Width:       24,
					Stack:       true,
					Description: "Health findings over time. Run starling doctor for explanations and next steps.",
					Queries: []Query{{
						Expr:        `max by (finding, subject) (starling_finding{severity!="note",@})`,
						Legend:      "{{finding}} {{subject}}",
						EmptyReason: "nothing is wrong",
					}},
				},
			}},
			{"Client impact", []Panel{
				graph("Requests", "reqps", "HTTP key requests and Redis commands per second, by operation.",
					query(`sum by (op) (rate(starling_http_requests_total{op!="admin",@}[$r]))`),
					query(`sum by (op) (rate(starling_http_batch_operations_total{@}[$r]))`).as("%s in batch"),
					query(`sum by (op) (rate(starling_redis_commands_total{@}[$r]))`).
						as("Redis %s").emptyIf(noRedis)).stacked(),
				graph("Errors by code", "reqps",
					"Requests that returned a 5xx status. 503: no quorum or overloaded; 504: timed out; 507: "+
						"a disk is full. Redis clients see unavailable as UNAVAILABLE, and uncertain as UNCERTAIN.",
					query(`sum by (code) (rate(starling_http_requests_total{op!="admin",code=~"5..",@}[$r]))`),
					query(`sum by (code) (rate(starling_http_batch_operations_total{code=~"5..",@}[$r]))`).
						as("%s in batch"),
					Query{
						Expr: `sum by (result) ` +
							`(rate(starling_redis_commands_total{result=~"unavailable|uncertain",@}[$r]))`,
						Legend:      "Redis {{result}}",
						EmptyReason: noRedis,
					}).stacked(),
				graph("Latency", "s", "Median and 99th percentile request latency.",
					query(`max by (op) (cluster:starling_http_request_duration_seconds:p99_5m{@})`).as("p99 %s"),
					query(`max by (op) (cluster:starling_http_request_duration_seconds:p50_5m{@})`).as("p50 %s"),
					query(`max by (op) (cluster:starling_redis_command_duration_seconds:p99_5m{@})`).
						as("p99 Redis %s").emptyIf(noRedis),
					query(`max by (op) (cluster:starling_redis_command_duration_seconds:p50_5m{@})`).
						as("p50 Redis %s").emptyIf(noRedis)),
				graph("DynamoDB calls", "reqps",
					"Calls of the DynamoDB API per second, by operation and result. The other panels count "+
						"them among the HTTP requests.",
					query(`sum by (operation, result) (rate(starling_dynamodb_requests_total{@}[$r]))`)).stacked(),
				graph("Failed quorums by reason", "reqps",
					"Requests that received too few replica responses, by reason. unreachable: owners are down; "+
						"timeout: owners are slow.",
					query(`sum by (op, reason) (cluster:starling_quorum_failures:rate5m{@})`)),
				graph("Rejected requests", "reqps",
					"Requests rejected by an overloaded node, by the limit that was reached. "+
						"Rejected requests have no effect.",
					query(`sum by (instance, bound) (rate(starling_http_refused_total{@}[$r])) > 0`).
						emptyIf("nothing is refused"),
					query(`rate(starling_redis_refused_connections_total{@}[$r]) > 0`).
						as("%s Redis connections").emptyIf("nothing is refused")),
				graph("Siblings per read", "short",
					"99th percentile of siblings returned per read. "+
						"Values above 20 suggest that clients write without a context.",
					query(quantile(0.99, "cluster", "starling_http_siblings_per_read", `{@}[$r]`))),
			}},
			bucketsRow(),
			{"Nodes", []Panel{
				graph("Nodes up", "short", "1 while Prometheus can scrape the node. A gap is a node that is down.",
					query(`up{job="starling",@}`)),
				graph("Members marked down", "short",
					"Number of members that each node considers down. If one line rises, that node is isolated. "+
						"If all lines rise, a member is down.",
					query(`sum by (instance) (starling_members{alive="false",state!="removed",@})`).
						as("as %s sees it")),
				graph("Latency by node", "s",
					"99th percentile request latency per node. If one line is higher than the others, "+
						"that node or its network is slow.",
					query(`max by (instance) (instance:starling_http_request_duration_seconds:p99_5m{@})`),
					query(`max by (instance) (instance:starling_redis_command_duration_seconds:p99_5m{@})`).
						as("%s Redis").emptyIf(noRedis)),
				graph("Hints by target", "short",
					"Hints stored for each node. The count rises while the node is down, "+
						"and returns to 0 after it is back.",
					query(`sum by (peer) (starling_hints_pending{@})`).as("for %s")).stacked(),
				graph("Partitions by owner state", "short",
					"Partitions by the state of their owners, according to the most pessimistic node. all_alive: "+
						"healthy; some_down: a quorum is still alive; no_quorum: strict writes fail.",
					query(`max by (owners) (cluster:starling_ring_partitions:max{@})`)),
				graph("Moving partitions", "short",
					"Partitions that each node still has to receive. The count reaches 0 when a join or leave "+
						"completes. A flat line above 0 means a stalled transfer.",
					query(`sum by (instance) (starling_pending_partitions{@})`).as("to %s")).stacked(),
				zoneTraffic(),
			}},
		},
	}
}

// zoneTraffic shows the bytes that the selected nodes send to other zones.
func zoneTraffic() Panel {
	return graph("Traffic between zones", "Bps",
		"Bytes that the nodes send to members in other zones, for which cloud providers usually charge.",
		Query{
			Expr:        `sum by (from_zone, to_zone) (rate(starling_rpc_cross_zone_bytes_total{@}[$r]))`,
			Legend:      "{{from_zone}} to {{to_zone}}",
			EmptyReason: "the cluster has fewer than two zones",
		}).stacked()
}

// bucketsRow shows the HTTP and Redis traffic of each declared bucket.
func bucketsRow() Row {
	const names = " Each node reports up to 32 declared buckets, and the rest as (other). " +
		"A name that begins with # is an alias, which an admin can look up with starling top."

	return Row{"Buckets", []Panel{
		graph("Requests by bucket", "reqps", "HTTP requests, batch operations and keys of Redis commands."+names,
			query(`sum by (bucket) (rate(starling_bucket_requests_total{@}[$r]))`)).stacked(),
		graph("Errors by bucket", "reqps", "Server errors, and requests that an overloaded node rejected."+names,
			query(`sum by (bucket) (rate(starling_bucket_errors_total{@}[$r]))`)).stacked(),
		graph("Latency by bucket", "s", "99th percentile latency, including the wait for admission."+names,
			query(quantile(0.99, "bucket", "starling_bucket_request_duration_seconds", `{@}[$r]`))),
		graph("Quota used by bucket", "percentunit", "At 100%, writes that would grow the bucket fail.",
			Query{
				Expr: `max by (bucket) ` +
					`(starling_bucket_quota_used_bytes{@} / starling_bucket_quota_max_bytes{@})`,
				Legend:      "{{bucket}}",
				EmptyReason: "no bucket has a quota",
			},
			Query{
				Expr:        `max by (bucket) (starling_bucket_bookkeeping_used_ratio{@})`,
				Legend:      "{{bucket}}, bookkeeping",
				EmptyReason: "no bucket has a quota",
			}),
	}}
}

func node() Dashboard {
	return Dashboard{
		UID:         "starling-node",
		Name:        "Node",
		ByNode:      true,
		Description: "Load, connectivity and resource usage of individual nodes.",
		Rows: []Row{
			{"Membership", []Panel{
				graph("Ready and alive", "short",
					"Whether the node can be scraped, and whether it is ready (joined and not stopping).",
					query(`up{job="starling",@}`).as("%s answers"),
					query(`starling_node_ready{@}`).as("%s ready")),
				graph("Partitions owned", "short",
					"Partitions that the node owns and has complete data for. The count changes with joins, "+
						"leaves and weight changes.",
					query(`starling_owned_partitions{@}`)),
				graph("Peers up and down", "short",
					"How often per minute the node marked a peer as alive or down. "+
						"Changes without restarts indicate an unstable network.",
					query(`60 * sum by (instance, to) (rate(starling_liveness_changes_total{@}[$r]))`)),
			}},
			{"Load", []Panel{
				graph("Requests", "reqps", "HTTP key requests, batch operations and Redis commands per second.",
					query(`instance:starling_requests:rate5m{@}`)).quarterWidth(),
				graph("Error rate", "percentunit",
					"Share of the node's HTTP and Redis requests that fail. If only one node has errors, "+
						"remove it from the load balancer.",
					query(`instance:starling_errors:ratio_rate5m{@}`)).quarterWidth(),
				graph("Requests in flight", "percentunit",
					"In-flight requests, their value bytes, and requests that wait for a change, "+
						"as a share of the node's limits. Requests that are queued for admission are shown "+
						"relative to the limit on in-flight requests. Redis commands are included.",
					query(`starling_http_inflight_requests{@} / starling_http_inflight_requests_limit{@}`).
						as("%s requests"),
					query(`starling_http_inflight_bytes{@} / starling_http_inflight_limit_bytes{@}`).as("%s bytes"),
					query(`starling_http_waiting_requests{@} / starling_http_waiting_requests_limit{@}`).
						as("%s waiting"),
					query(`starling_http_queued_requests{@} / starling_http_inflight_requests_limit{@}`).
						as("%s queued")).quarterWidth(),
				graph("Connections", "short", "Open client and peer connections.",
					query(`starling_http_connections{@}`).as("%s clients"),
					query(`sum by (instance) (starling_rpc_connections{@})`).as("%s peers"),
					query(`starling_redis_connections{@}`).as("%s Redis clients").emptyIf(noRedis)).quarterWidth(),
			}},
			{"Peers", []Panel{
				graph("Replica latency by peer", "s",
					"99th percentile latency of replica reads and writes sent to each peer, across all nodes.",
					Query{
						Expr: `max by (peer) ` +
							`(cluster:starling_peer_request_duration_seconds:p99_5m{cluster=~"$cluster"})`,
						Legend: "{{peer}}",
					}),
				graph("Replica error rate", "percentunit",
					"Share of the node's requests to each peer that failed because it was unreachable, "+
						"timed out or rejected them.",
					query(`instance:starling_replica_errors:ratio_rate5m{@}`).as("%s to {{peer}}")),
				graph("Breakers", "short",
					"Circuit breaker state per peer. 0: requests are sent; 1: a trial request is in progress; 2: "+
						"requests are suspended and retried periodically.",
					query(`starling_peer_breaker{@}`).as("%s to {{peer}}")),
				graph("Traffic between nodes", "Bps", "Bytes that the node sends to and receives from its peers.",
					query(`sum by (instance, direction) (rate(starling_rpc_bytes_total{@}[$r]))`)),
				zoneTraffic(),
				graph("Traffic by method", "Bps",
					"Bytes sent between nodes, by RPC method. push, fetch, pull and keys are repairs and transfers; "+
						"the other methods serve client requests.",
					Query{
						Expr:   `sum by (method) (rate(starling_rpc_message_bytes_total{direction="out",@}[$r])) > 0`,
						Legend: "{{method}}",
					}).stacked(),
				graph("Calls by method", "reqps", "RPCs that the node sends to its peers.",
					query(`sum by (method) (rate(starling_rpc_requests_total{side="client",@}[$r])) > 0`)).stacked(),
			}},
			{"Machine", []Panel{
				graph("CPU", "short", "CPU cores used by the node.",
					query(`instance:starling_process_cpu:rate5m{@}`)),
				graph("Scheduler latency", "s",
					"99th percentile of the time that runnable goroutines wait for a CPU. "+
						"More than a few milliseconds means that the machine is short of CPU.",
					query(quantile(0.99, "instance", "go_sched_latencies_seconds", `{job="starling",@}[$r]`))),
				graph("Memory", "bytes", "Resident memory of the process, and heap in use.",
					query(`process_resident_memory_bytes{job="starling",@}`),
					query(`go_memstats_heap_inuse_bytes{job="starling",@}`).as("%s heap")),
				graph("Garbage collection", "s", "Garbage collection pause time per second.",
					query(`rate(go_gc_duration_seconds_sum{job="starling",@}[$r])`)),
				graph("File descriptors", "percentunit", "Open file descriptors as a share of the process limit.",
					query(`process_open_fds{job="starling",@} / process_max_fds{job="starling",@}`)),
				graph("Clock", "s",
					"Difference between the node's clock and the clock of Prometheus. "+
						"TTLs and buckets with conflicts=lww depend on the time.",
					query(`abs(starling_clock_seconds{@} - timestamp(starling_clock_seconds{@}))`)),
			}},
		},
	}
}

func convergence() Dashboard {
	return Dashboard{
		UID:         "starling-convergence",
		Name:        "Convergence",
		ByNode:      true,
		Description: "Whether replicas are in sync, and the progress of repair.",
		Rows: []Row{
			{"Anti-entropy", []Panel{
				graph("Unverified replica pairs", "percentunit",
					"Share of replica pairs that have changed since they were last verified as in sync. "+
						"This is above 0 under write load, and stays high while a node is down.",
					Query{
						Expr:   `cluster:starling_antientropy_open_pairs:ratio{cluster=~"$cluster"}`,
						Legend: "{{cluster}}",
					}),
				graph("Time since last sync", "s",
					"For each node, the longest time since one of its replicas was verified against another. "+
						"It is normally low, and rises steadily while a peer is down.",
					query(`starling_antientropy_oldest_proof_seconds{@}`)),
				graph("Comparisons by result", "ops",
					"Partition comparisons with other owners. equal: no differences (normal); repaired: "+
						"differences were found and sent; failed: the comparison did not complete.",
					query(`sum by (result) (rate(starling_antientropy_exchanges_total{@}[$r]))`)).stacked(),
				graph("Objects shipped by repair", "ops",
					"Objects sent because they differed between replicas. "+
						"The rate drops to 0 once the replicas are in sync.",
					query(`sum by (direction) (rate(starling_antientropy_shipped_keys_total{@}[$r]))`)),
				graph("Bytes shipped by repair", "Bps",
					"Bytes sent by anti-entropy. The rate is limited by antientropy_bytes_per_second, "+
						"and is reduced while client requests are delayed.",
					query(`sum by (direction) (rate(starling_antientropy_shipped_bytes_total{@}[$r]))`)),
				graph("Background work pressure", "percentunit",
					"How far repair, transfers, hints, backups and scrubs yield to clients. "+
						"At 0 they run at full speed. At 50% they are fully throttled because requests are delayed. "+
						"Higher values mean overload.",
					query(`starling_background_pressure_ratio{@}`)),
				graph("Read repairs", "ops", "Reads that found a stale replica, by the result of the read repair.",
					query(`sum by (result) (rate(starling_read_repairs_total{@}[$r]))`)),
			}},
			{"Transactions", []Panel{
				graph("Transactions by result", "ops",
					"refused: a condition did not hold; repeated: an earlier request had applied the transaction; "+
						"read: it had no write; failed: it timed out, or a key was unavailable.",
					query(`sum by (result) (rate(starling_transactions_total{@}[$r]))`)).stacked(),
				graph("Waits for transactions", "ops",
					"Requests that waited because a transaction held their key. "+
						"A high rate means that many transactions share a few keys.",
					query(`rate(starling_transaction_waits_total{@}[$r])`).as("at %s")).stacked(),
				graph("Restarts of transactions", "ops",
					"yielded: an older transaction needed a key; aborted: the coordinator seemed to have failed. "+
						"Clients see a restart only as a delay.",
					query(`sum by (reason) (rate(starling_transaction_restarts_total{@}[$r]))`)).stacked(),
				graph("Recovered transactions", "ops",
					"Transactions that another node finished, because their coordinator had failed or was slow.",
					query(`sum by (outcome) (rate(starling_transaction_recoveries_total{@}[$r]))`)).stacked(),
			}},
			{"Hinted handoff", []Panel{
				graph("Stored hints", "short", "Hints that each node stores for other nodes.",
					query(`starling_store_hints{@}`).as("at %s")).stacked(),
				graph("Hints by target", "short", "Stored hints, by the node that they are destined for.",
					query(`sum by (peer) (starling_hints_pending{@})`).as("for %s")).stacked(),
				graph("Hint space used", "percentunit",
					"Share of the hint space in use. At 100 %, writes that need a fallback are rejected.",
					query(`starling_store_hint_bytes{@} / (starling_store_hints_limit_bytes{@} > 0)`)),
				graph("Hints stored and delivered", "ops",
					"Rates at which hints are stored, and delivered or handed off. "+
						"The backlog shrinks while delivered exceeds stored.",
					Query{
						Expr:   `sum(rate(starling_store_hints_stored_total{@}[$r]))`,
						Legend: "stored",
					},
					Query{
						Expr:   `sum(rate(starling_store_hints_deleted_total{@}[$r]))`,
						Legend: "delivered",
					}),
				graph("Deliveries by result", "ops",
					"Hint delivery attempts. busy: the target requested a delay; failed: "+
						"the target was unreachable or rejected the hints.",
					query(`sum by (peer, result) (rate(starling_hint_deliveries_total{@}[$r])) > 0`).
						as("to %s").emptyIf("no node was down")),
				graph("Delivery rate limit", "Bps",
					"Current rate limit for hint delivery. It is reduced while the node is busy with client requests.",
					query(`starling_hint_rate_bytes_per_second{@}`)),
			}},
			{"Transfers", []Panel{
				graph("Pending partitions", "short",
					"Partitions assigned to the node that it has not received yet. "+
						"A flat line above 0 means a stalled transfer.",
					query(`starling_pending_partitions{@}`)).stacked(),
				graph("Bootstrap progress", "percentunit",
					"Share of the bytes of the current bootstrap that the node has received.",
					query(`starling_transfer_done_bytes{@} / (starling_transfer_bytes{@} > 0)`).
						emptyIf("no transfer is running")),
				graph("Received", "Bps", "Bytes that each node receives while bootstrapping partitions.",
					query(`sum by (instance) (rate(starling_transfer_received_total{unit="bytes",@}[$r]))`)),
				graph("Obsolete replicas", "short",
					"Replicas that the node no longer owns. "+
						"Each is deleted once all owners are verified to have its data.",
					query(`starling_old_copies{@}`)).stacked(),
			}},
			{"Links to other clusters", []Panel{
				graph("Link state", "short",
					"The state of each other site of each link. Anything but following means that this site may "+
						"lack writes of that site. Run starling link ls to see the buckets.",
					Query{
						Expr:        `max by (cluster, link, site, state) (starling_link_state{@})`,
						Legend:      "{{cluster}} from {{site}}: {{state}} ({{link}})",
						EmptyReason: "no bucket is linked",
					}).stacked(),
				graph("Link lag", "s",
					"Age of the oldest change of each other site that this site may lack. "+
						"It grows while the link is down.",
					Query{
						Expr:        `max by (cluster, link, site) (starling_link_lag_seconds{@})`,
						Legend:      "{{cluster}} from {{site}} ({{link}})",
						EmptyReason: "no bucket is linked",
					}),
				graph("Link backlog", "short",
					"Changed keys that each other site has reported, and this site has yet to merge.",
					Query{
						Expr:        `max by (cluster, link, site) (starling_link_lag_keys{@})`,
						Legend:      "{{cluster}} from {{site}} ({{link}})",
						EmptyReason: "no bucket is linked",
					}),
				graph("Link traffic", "Bps",
					"Bytes that each node receives from other sites. link_bytes_per_second limits this rate.",
					query(`sum by (cluster, instance) (rate(starling_link_bytes_total{direction="in",@}[$r]))`)),
				graph("Keys from other sites", "ops", "Objects that each node fetches from other sites and merges.",
					query(`sum by (cluster, instance) (rate(starling_link_merged_keys_total{@}[$r]))`)).stacked(),
			}},
			{"Tombstones", []Panel{
				graph("Deleted keys", "short",
					"Tombstones, counted once per replica. "+
						"A tombstone is purged once no replica or hint can resurrect its key.",
					query(`sum by (instance) (starling_store_tombstones{@} >= 0)`)).stacked(),
				graph("Purge blockers", "short",
					"Number of members that block the tombstone purge, as seen by each node. "+
						"Run starling convergence to list them.",
					query(`starling_purge_blockers{@}`)),
				graph("Purged", "ops", "Tombstones purged per second.",
					Query{Expr: `sum(rate(starling_store_purged_total{@}[$r]))`, Legend: "purged"}),
			}},
		},
	}
}

func storage() Dashboard {
	return Dashboard{
		UID:         "starling-storage",
		Name:        "Storage",
		ByNode:      true,
		Description: "Disk capacity, write latency, compaction and caching.",
		Rows: []Row{
			{"Capacity", []Panel{
				graph("Free disk space", "percentunit",
					"Share of the disk that is free, excluding the reserve set by free_floor_bytes.",
					query(`instance:starling_store_disk_free:ratio{@}`)),
				graph("Disk", "bytes",
					"Disk space used by the store. Compare it with total disk usage to see whether the "+
						"store is filling the disk.",
					query(`starling_store_disk_used_bytes{@}`)),
				graph("Disk full", "short", "1 while the node rejects new values because its disk is full.",
					query(`starling_store_disk_full{@}`)),
			}},
			{"Disk performance", []Panel{
				graph("Sync wait time", "s", "99th percentile of the time that applied writes wait to become durable.",
					query(`instance:starling_store_sync_wait_seconds:p99_5m{@}`)),
				graph("Sync duration", "s",
					"Median and 99th percentile duration of write-ahead log syncs. One sync covers many writes.",
					query(quantile(0.99, "instance", "starling_store_wal_fsync_seconds", `{@}[$r]`)).as("p99 %s"),
					query(quantile(0.5, "instance", "starling_store_wal_fsync_seconds", `{@}[$r]`)).as("p50 %s")),
				graph("Syncs", "ops", "Write-ahead log syncs per second. Concurrent writes share a sync.",
					query(`rate(starling_store_wal_fsyncs_total{@}[$r])`)),
				graph("Write stalls", "percentunit",
					"Share of time during which writes were stalled by memtable flushes or level 0 compactions.",
					query(`rate(starling_store_write_stall_seconds_total{@}[$r])`)),
				graph("Slow operations and errors", "short",
					"Hung disk operations, background errors and damaged blocks per hour. All are 0 on a healthy disk.",
					query(`3600 * rate(starling_store_slow_disk_total{@}[$r])`).as("%s slow"),
					query(`3600 * rate(starling_store_background_errors_total{@}[$r])`).as("%s failed"),
					query(`3600 * rate(starling_store_corruption_events_total{@}[$r])`).as("%s damaged")),
				graph("Scrub age", "s",
					"Time since the last complete scrub began. It stays below scrub_interval, 7 days by default.",
					query(`starling_scrub_age_seconds{@}`)),
				graph("Scrub reads", "Bps", "Bytes that the scrub reads from the disk.",
					query(`rate(starling_scrub_read_bytes_total{@}[$r])`)),
				graph("WAL bytes", "Bps", "Bytes written to the write-ahead log.",
					query(`rate(starling_store_wal_bytes_total{@}[$r])`)),
			}},
			{"Compactions", []Panel{
				graph("Compaction debt", "bytes",
					"Bytes waiting to be compacted. The debt may rise under load and should fall afterwards. "+
						"An idle node may keep a few hundred MB.",
					query(`starling_store_compaction_debt_bytes{@}`)),
				graph("Level 0", "short",
					"Number of level 0 sublevels that a read may have to search. Reads slow down above 20, "+
						"and writes stall at 36.",
					query(`starling_store_l0_sublevels{@}`)),
				graph("Compaction", "Bps", "Bytes that flushes and compactions write.",
					query(`rate(starling_store_flushed_bytes_total{@}[$r])`).as("%s flushed"),
					query(`rate(starling_store_compaction_written_bytes_total{@}[$r])`).as("%s compacted")),
				graph("Pacing", "percentunit",
					"Share of time that flushes and compactions pause to avoid delaying requests. "+
						"They stop pausing when they fall behind.",
					query(`rate(starling_store_paced_seconds_total{@}[$r])`)),
			}},
			{"Reads", []Panel{
				graph("Block cache hit rate", "percentunit",
					"Block cache hit rate. If it is low and the disk is busy, raise cache_bytes.",
					query(`instance:starling_store_block_cache_hits:ratio_rate5m{@}`).
						emptyIf("no block was read, as all is in memtables")),
				graph("Store memory", "bytes", "Cached blocks, hashes and memtables, which share cache_bytes.",
					query(`starling_store_block_cache_bytes{@}`).as("%s blocks"),
					query(`starling_store_memtable_bytes{@}`).as("%s memtables"),
					query(`starling_store_hash_cache_bytes{@}`).as("%s hashes")),
				graph("Read amplification", "short",
					"Number of non-empty levels and level 0 sublevels that a read may have to search.",
					query(`starling_store_read_amplification{@}`)),
				graph("Levels", "bytes", "Bytes stored in each LSM level. Most data should be in the lowest level.",
					query(`sum by (level) (starling_store_level_bytes{@})`).as("level %s")).stacked(),
			}},
			indexesRow(),
		},
	}
}

// indexesRow shows the builds of secondary indexes, and the work that their queries cause.
func indexesRow() Row {
	const noQueries = "no index was queried"

	return Row{"Secondary indexes", []Panel{
		graph("Indexes being built", "short",
			"Indexes that the node is building, after they were declared or damaged. A query fails until enough "+
				"owners are ready. Run starling bucket show BUCKET to see the progress.",
			query(`starling_store_indexes_building{@}`)).quarterWidth(),
		graph("Index queries", "reqps", "Pages of queries, and counts, that the node coordinates.",
			query(`sum by (instance, op) (rate(starling_http_requests_total{op=~"query|count",@}[$r]))`).
				emptyIf(noQueries)).quarterWidth(),
		graph("Index entries read", "ops",
			"Entries that the node reads for the queries of all coordinators. If this grows faster than the "+
				"queries, they count large ranges, or skip removed entries that await compaction.",
			query(`rate(starling_index_entries_read_total{@}[$r])`)).quarterWidth(),
		graph("Documents read by queries", "ops",
			"Documents that the node reads for the queries that it coordinates. If this far exceeds the results, "+
				"a filter rejects most documents, and its field belongs in the index.",
			query(`rate(starling_query_documents_read_total{@}[$r])`)).quarterWidth(),
	}}
}
