package config

import (
	"strings"
	"testing"
)

func TestSecureByDefault(t *testing.T) {
	for settings, refusal := range map[string]string{
		"":                                                          "",
		"HTTP=localhost:1":                                          "",
		"HTTP=10.0.0.1:1":                                           "starling cert node n1=10.0.0.1",
		"HTTP=db.internal:1":                                        "--insecure",
		"HTTP=:1 ADVERTISE_HTTP=127.0.0.1:1":                        "http listens on :1",
		"RPC=[::]:1 ADVERTISE_RPC=127.0.0.1:1":                      "rpc listens on",
		"GOSSIP=:1 ADVERTISE_GOSSIP=127.0.0.1:1":                    "gossip listens on",
		"HTTP=10.0.0.1:1 INSECURE=true":                             "",
		"HTTP=10.0.0.1:1 CERTS_DIR=c":                               "",
		"HTTP=10.0.0.1:1 CERTS_DIR=c SECURITY=off":                  "--insecure",
		"HTTP=10.0.0.1:1 CERTS_DIR=c SECURITY=prefer":               "set security to require",
		"HTTP=10.0.0.1:1 CERTS_DIR=c SECURITY=prefer INSECURE=true": "",
		"SECURITY=require":                                          "certs_dir to be set too",
		"CERTS_DIR=c INSECURE=true":                                 "because security is require",
		"CERTS_DIR=c NODE_NAMES=*":                                  "node_names",
	} {
		environ := []string{"STARLING_NAME=n1"}
		for s := range strings.FieldsSeq(settings) {
			environ = append(environ, envPrefix+s)
		}

		c, err := Load(nil, environ)
		if err == nil {
			err = c.CheckExposure()
		}
		if (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
			t.Errorf("%s: got %v, want %q", settings, err, refusal)
		}
	}
}

func TestURLWithSecretIsRejectedAndRedacted(t *testing.T) {
	for _, url := range []string{"http://u:hunter2@c", "http://c?token=hunter2"} {
		_, err := Load(nil, []string{"STARLING_TRACE_ENDPOINT=" + url})
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Load with the endpoint %s returned %v, want an error without the secret", url, err)
		}
	}
}
