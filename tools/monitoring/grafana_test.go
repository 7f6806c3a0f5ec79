//go:build dashboards

package monitoring

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

var grafanaSchema = flag.String("grafana-schema", "", "the JSON Schema of testdata/grafana.ts")

func TestGrafanaSchema(t *testing.T) {
	schema, err := jsonschema.NewCompiler().Compile(*grafanaSchema)
	if err != nil {
		t.Fatal(err)
	}

	for _, d := range Dashboards() {
		text, err := d.JSON()
		if err == nil {
			err = validateDashboard(schema, text)
		}
		if err != nil {
			t.Fatalf("encoding and validating the dashboard %s: %v", d.Name, err)
		}

		for _, word := range []string{"gridPos", "absolute", "displayMode", "bottom", "lineWidth", "timeseries"} {
			if validateDashboard(schema, bytes.Replace(text, []byte(`"`+word+`"`), []byte(`"typo"`), 1)) == nil {
				t.Errorf("%s passes with %s misspelt", d.Name, word)
			}
		}
	}
}

// validateDashboard validates the dashboard, and then each panel against the schema for its type.
func validateDashboard(schema *jsonschema.Schema, text []byte) error {
	var whole any
	var parts struct {
		Panels []struct {
			Type        string
			Options     any
			FieldConfig struct{ Defaults struct{ Custom any } }
		}
	}

	if err := errors.Join(json.Unmarshal(text, &whole), json.Unmarshal(text, &parts)); err != nil {
		return err
	}

	err := schema.Validate(map[string]any{"dashboard": whole})
	for _, p := range parts.Panels {
		if p.Type != "row" {
			err = errors.Join(err, schema.Validate(map[string]any{
				p.Type: map[string]any{"options": p.Options, "custom": p.FieldConfig.Defaults.Custom},
			}))
		}
	}

	return err
}
