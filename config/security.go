package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"starling/internal/certs"
)

func securityLevel() kind[certs.Level] {
	return oneOf(certs.Level.String, certs.Off, certs.Accept, certs.Prefer, certs.Require)
}

// namePattern requires at least one letter or digit, because a bare * would accept every
// certificate as a node certificate.
var namePattern = regexp.MustCompile(`^[\w.*-]*[A-Za-z0-9][\w.*-]*$`)

func namePatterns() kind[[]string] {
	const allowed = "names separated by commas, where * matches any characters except a dot, " +
		"for example db-*.example.com"
	return list("pattern", allowed, splitAt(", "), func(s string) (string, bool) {
		return s, namePattern.MatchString(s)
	})
}

var hostNamePattern = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)

func hostNames() kind[[]string] {
	const allowed = "DNS names separated by commas, without ports or wildcards, for example db.example.com"
	return list("name", allowed, splitAt(", "), func(s string) (string, bool) {
		name := strings.ToLower(s)
		return name, hostNamePattern.MatchString(name)
	})
}

// AllowedHostNames returns the DNS names that plain HTTP requests may use, in lower case, or nil if
// names are not checked. A node that listens only on loopback checks them by default, because its
// address is its only protection.
func (c Config) AllowedHostNames() []string {
	isExposed := slices.ContainsFunc(c.listeners(), func(l listener) bool { return !isLoopback(l.addr) })
	if c.Security == certs.Require || isExposed && len(c.HostNames) == 0 {
		return nil
	}

	advertised, _, _ := splitAddress(c.AdvertiseHTTP)
	return append([]string{"localhost", strings.ToLower(strings.TrimSuffix(advertised, "."))}, c.HostNames...)
}

// deriveSecurity computes the defaults that depend on certs_dir and checks that the security
// settings are consistent.
func (c *Config) deriveSecurity() Problems {
	if !c.IsSet("security") && c.CertsDir != "" {
		c.Security = certs.Require
	}
	if !c.IsSet("audit_log") && c.Security != certs.Off {
		c.AuditLog = "-"
	}

	switch {
	case c.Security != certs.Off && c.CertsDir == "":
		return Problems{
			c.problem("security",
				"certs_dir to be set too, to the directory that starling cert node created for this node"),
		}
	case c.PublicCertsDir != "" && c.CertsDir == "":
		return Problems{
			c.problem("public_certs_dir",
				"certs_dir to be set too, because nodes authenticate each other with the certificate in certs_dir"),
		}
	case c.Security == certs.Require && c.Insecure:
		return Problems{
			c.problem("insecure",
				"false, because security is require; to secure a running cluster, "+
					"set security to accept and then prefer first"),
		}
	}

	return nil
}

// CheckExposure returns an error if the node would listen on a non-loopback address without
// requiring TLS and credentials, unless insecure is set. The error explains how to secure the node
// and how to opt out.
func (c Config) CheckExposure() error {
	if c.Security == certs.Require || c.Insecure {
		return nil
	}

	for _, l := range c.listeners() {
		switch {
		case isLoopback(l.addr):
		case c.Security != certs.Off:
			return fmt.Errorf(
				"config: %s listens on %s, but security level %s allows unauthenticated access: "+
					"set security to require, or set insecure to true until the whole cluster is ready for that",
				l.name, l.addr, c.Security)
		default:
			host, _, _ := splitAddress(c.AdvertiseHTTP)
			return fmt.Errorf(
				`config: %[1]s listens on %[2]s without TLS and authentication, so anyone who can connect could read and modify all data. Either secure the node:

  starling cert ca
  starling cert node %[3]s=%[4]s
  starling serve --certs-dir certs/%[3]s ...

or, on a fully trusted network, start it with --insecure (insecure: true). See docs/operate/security.md`,
				l.name, l.addr, c.Name, host)
		}
	}

	return nil
}
