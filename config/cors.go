package config

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"
)

// originPattern matches an origin in lower case, and captures its scheme, host and port.
var originPattern = regexp.MustCompile(
	`^(https?)://([a-z0-9_-]+(?:\.[a-z0-9_-]+)*|\[[0-9a-f:]+\])(?::([1-9][0-9]*))?/?$`,
)

func origins() kind[[]string] {
	const allowed = "http or https origins separated by commas, in ASCII and without paths or wildcards, " +
		"for example https://app.example.com,http://localhost:5173"
	return list("origin", allowed, splitAt(", "), parseOrigin)
}

// parseOrigin returns an origin as a browser spells it in the Origin header: in lower case, and
// without a default port or a final slash. Any other spelling would silently match no request.
func parseOrigin(text string) (origin string, ok bool) {
	m := originPattern.FindStringSubmatch(strings.ToLower(text))
	if m == nil {
		return "", false
	}

	scheme, host, port := m[1], m[2], m[3]
	if strings.HasPrefix(host, "[") {
		addr, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err != nil {
			return "", false
		}
		host = "[" + addr.String() + "]"
	}

	if port == "" || scheme == "http" && port == "80" || scheme == "https" && port == "443" {
		return scheme + "://" + host, true
	}

	_, err := strconv.ParseUint(port, 10, 16)
	return scheme + "://" + host + ":" + port, err == nil
}
