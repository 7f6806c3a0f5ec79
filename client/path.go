package client

import "strings"

const hexDigits = "0123456789ABCDEF"

// EscapeKey encodes a key as a single URL path segment that decodes to exactly the key's bytes. It
// escapes slashes, and the dots of any "." or ".." between slashes, because libraries and proxies
// would otherwise normalize them as directory references. To use the result, assign it to
// URL.RawPath or parse the complete URL.
func EscapeKey(key string) string {
	var b strings.Builder
	b.Grow(len(key) + 16)
	for i, segment := range strings.Split(key, "/") {
		if i > 0 {
			b.WriteString("%2F")
		}

		dots := segment == "." || segment == ".."
		for j := range len(segment) {
			c := segment[j]
			if isAlphanumeric(c) || c == '-' || c == '_' || c == '~' || c == '.' && !dots {
				b.WriteByte(c)
				continue
			}
			b.WriteByte('%')
			b.WriteByte(hexDigits[c>>4])
			b.WriteByte(hexDigits[c&15])
		}
	}

	return b.String()
}
