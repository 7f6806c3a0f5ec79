package cli

import (
	"strings"
	"testing"
)

func TestDefaultEndpoint(t *testing.T) {
	for env, want := range map[string]string{"": defaultEndpoint, " , ": defaultEndpoint, "a:1, b:2": "a:1|b:2"} {
		a := &App{Env: func(name string) string { return map[string]string{endpointEnv: env}[name] }}
		if got := strings.Join(a.Endpoints(), "|"); got != want {
			t.Errorf("%q: %s, want %s", env, got, want)
		}
	}
}
