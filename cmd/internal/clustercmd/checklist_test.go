package clustercmd

import (
	"os"
	"slices"
	"strings"
	"testing"

	"starling/client/admin"
	"starling/server/health/diagnosis"
)

// productionReadyState returns a cluster that meets every item of the checklist.
func productionReadyState() *clusterState {
	e := &clusterState{
		health:  &admin.Health{Healthy: true},
		nodes:   map[string]*admin.Node{},
		cluster: &admin.Cluster{Replicas: 3, Members: []admin.Member{{Name: "gone", State: stateRemoved}}},
	}

	for _, name := range []string{"n1", "n2", "n3"} {
		e.health.Nodes = append(e.health.Nodes, admin.NodeHealth{Name: name, Up: true, Vitals: &admin.Vitals{}})
		e.cluster.Members = append(e.cluster.Members, admin.Member{Name: name, Zone: name})
		e.nodes[name] = &admin.Node{
			Settings: []admin.Setting{
				{Name: "security", Value: "require"}, {Name: "drain_delay", Value: "5s"},
				{Name: "backup_every", Value: "24h"},
			},
		}
	}

	return e
}

func TestChecklist(t *testing.T) {
	for _, c := range []struct {
		unmet   string
		violate func(*clusterState)
	}{
		{"", func(*clusterState) {}},
		{"health", func(e *clusterState) { e.health.Healthy = false }},
		{"copies", func(e *clusterState) { e.cluster.Replicas = 2 }},
		{"zones", func(e *clusterState) { e.cluster.Members[1].Zone = "" }},
		{"zones", func(e *clusterState) { e.cluster.Members[1].Zone = "n2" }},
		{"security", func(e *clusterState) { e.nodes["n2"].Settings[0].Value = "off" }},
		{"draining", func(e *clusterState) { e.nodes["n2"].Settings[1].Value = "0s" }},
		{"backups", func(e *clusterState) { e.nodes["n2"].Settings = e.nodes["n2"].Settings[:2] }},
		{"durability", func(e *clusterState) { e.health.Findings = []admin.Finding{{Name: "UnsafeSettings"}} }},
		{"security backups draining", func(e *clusterState) { delete(e.nodes, "n3") }},
		{"copies durability security certificates backups disks clocks descriptors uniformity", func(e *clusterState) {
			e.health.Nodes[0].Vitals = nil
		}},
	} {
		e := productionReadyState()
		c.violate(e)
		var unmet []string
		for _, p := range e.evaluateChecklist() {
			if !p.Met {
				unmet = append(unmet, p.Name)
			}
		}

		if got := strings.Join(unmet, " "); got != c.unmet {
			t.Errorf("not met: %q, want %q", got, c.unmet)
		}
	}
}

func TestChecklistMatchesDocsAndFindings(t *testing.T) {
	page, err := os.ReadFile("../../../docs/operate/deploy.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range checklist {
		if row := "| " + p.name + " | " + p.requirement + " |"; !strings.Contains(string(page), row) {
			t.Errorf("docs/operate/deploy.md lacks %s", row)
		}
		for _, name := range p.findings {
			if !slices.ContainsFunc(diagnosis.Kinds, func(k *diagnosis.Kind) bool { return k.Name == name }) {
				t.Errorf("%s: there is no finding %s", p.name, name)
			}
		}
	}
}
