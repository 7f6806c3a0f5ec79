package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"starling/internal/certs"
)

func securityLevel() kind[certs.Level] {
	var names []string
	for level := range certs.Require + 1 {
		names = append(names, level.String())
	}
	return kind[certs.Level]{label: strings.Join(names, "|"), allowed: orList(names), format: certs.Level.String,
		parse: func(s string) (certs.Level, bool) {
			i := slices.Index(names, s)
			return certs.Level(max(i, 0)), i >= 0
		}}
}

// namePattern has a letter or a digit in it: * alone would make a node of every certificate.
var namePattern = regexp.MustCompile(`^[\w.*-]*[A-Za-z0-9][\w.*-]*$`)

func namePatterns() kind[[]string] {
	return kind[[]string]{label: "pattern,…", allowed: "names separated by commas, in which * stands for any characters but a dot, for example db-*.example.com",
		format: func(v []string) string { return strings.Join(v, ",") },
		parse: func(s string) ([]string, bool) {
			patterns := strings.FieldsFunc(s, func(r rune) bool { return r == ',' || r == ' ' })
			return append([]string(nil), patterns...), !slices.ContainsFunc(patterns, func(p string) bool { return !namePattern.MatchString(p) })
		}}
}

// deriveSecurity fills in the defaults that follow from certs_dir, and checks that the settings agree.
func (c *Config) deriveSecurity() Problems {
	if !c.IsSet("security") && c.CertsDir != "" {
		c.Security = certs.Require
	}
	if !c.IsSet("audit_log") && c.Security != certs.Off {
		c.AuditLog = "-"
	}
	switch {
	case c.Security != certs.Off && c.CertsDir == "":
		return Problems{c.problem("security", "certs_dir as well, with this node's directory from starling cert node")}
	case c.Security == certs.Require && c.Insecure:
		return Problems{c.problem("insecure", "false, because security is require; a cluster that runs open gets there by way of security accept and prefer")}
	}
	return nil
}

// CheckExposure refuses settings under which other machines reach a node that does not require
// TLS and credentials, unless insecure is set. Its error says both ways out.
func (c Config) CheckExposure() error {
	if c.Security == certs.Require || c.Insecure {
		return nil
	}
	for _, l := range c.listeners() {
		switch {
		case isLoopback(l.addr):
		case c.Security != certs.Off:
			return fmt.Errorf("config: %s listens on %s, and at security %s anybody who reaches it is let in: set security to require or, until the whole cluster is ready for that, insecure to true",
				l.name, l.addr, c.Security)
		default:
			host, _, _ := splitAddress(c.AdvertiseHTTP)
			return fmt.Errorf(`config: %[1]s listens on %[2]s without TLS and authentication, so anybody who reaches it could read and change all data. Either make it secure:

  starling cert ca
  starling cert node %[3]s=%[4]s
  starling serve --certs-dir certs/%[3]s ...

or, on a network that you trust completely, start it with --insecure (insecure: true). See docs/security.md`, l.name, l.addr, c.Name, host)
		}
	}
	return nil
}
