package object

import "strings"

// A Span is the part of a listing that remains to be read: the keys that sort after After and
// before Before in byte order. Keys are never empty, so an empty bound means no bound.
type Span struct {
	After, Before string
	// Reverse lists the keys in descending order.
	Reverse bool
}

// Contains reports whether key is within the bounds.
func (s Span) Contains(key string) bool { return key > s.After && (s.Before == "" || key < s.Before) }

// Compare orders two keys in the direction of the listing.
func (s Span) Compare(a, b string) int {
	if s.Reverse {
		return strings.Compare(b, a)
	}
	return strings.Compare(a, b)
}

// Cursor returns the bound at which the listing starts.
func (s Span) Cursor() string {
	if s.Reverse {
		return s.Before
	}
	return s.After
}

// Past returns the span that remains once the listing has reached key. It never widens the span,
// even for a key from a cursor that a client has edited.
func (s Span) Past(key string) Span {
	if !s.Reverse {
		s.After = max(s.After, key)
	} else if key != "" && (s.Before == "" || key < s.Before) {
		s.Before = key
	}
	return s
}

// ExcludesPrefix reports whether one of the bounds excludes all keys that start with prefix.
func (s Span) ExcludesPrefix(prefix string) bool {
	return s.After > prefix && !strings.HasPrefix(s.After, prefix) || s.Before != "" && s.Before <= prefix
}

// PrefixEnd returns the smallest string that is greater than all strings that start with prefix.
// prefix must contain a byte other than 0xff.
func PrefixEnd[T string | []byte](prefix T) T {
	end := append([]byte(nil), prefix...)
	for end[len(end)-1] == 0xff { // bytes.TrimRight would treat every invalid UTF-8 byte as 0xff
		end = end[:len(end)-1]
	}

	end[len(end)-1]++
	return T(end)
}
