package clustercmd

import (
	"strings"
	"testing"

	"starling/client/admin"
	"starling/cmd/internal/cli"
	"starling/cmd/internal/clitest"
)

func TestDoctorGolden(t *testing.T) {
	for name, alive := range map[string]bool{"doctor": true, "doctor-ill": false} {
		doc := &doctorDoc{
			Unreachable: map[string]string{},
			Health: clitest.HealthOf([]map[string]any{
				{"name": "n1", "http": "10.0.0.1:4700", "alive": true},
				{"name": "n2", "http": "10.0.0.2:4700", "alive": alive},
			}),
		}

		doc.Findings = append(doc.Findings, admin.Finding{
			Name:     "FewCopies",
			Severity: admin.Note,
			Since:    doc.At,
			Summary:  "There are few copies.",
			Impact:   "It survives less.",
			Steps:    []admin.Step{{Text: "Add nodes."}},
		})

		for format, ext := range map[string]string{cli.OutputTable: ".txt", cli.OutputJSON: ".json"} {
			var out strings.Builder
			if err := printDoctor(&cli.App{Out: &out, Output: format}, doc); err != nil {
				t.Fatal(err)
			}
			clitest.Golden(t, name+ext, out.String())
		}
	}
}
