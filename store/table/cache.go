package table

import "sync"

// maxCachedSchemas exceeds the number of buckets in a cluster.
const maxCachedSchemas = 1 << 13

// A Cache spares requests the parsing of definitions. The zero Cache is ready, and it is safe for
// concurrent use.
type Cache struct {
	mu      sync.RWMutex
	schemas map[string]*Schema
}

// Schema is like [NewSchema].
func (c *Cache) Schema(definition string) (*Schema, error) {
	c.mu.RLock()
	s := c.schemas[definition]
	c.mu.RUnlock()
	if s != nil {
		return s, nil
	}

	s, err := NewSchema(definition)
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.schemas == nil || len(c.schemas) >= maxCachedSchemas {
		c.schemas = map[string]*Schema{}
	}
	c.schemas[definition] = s
	return s, nil
}
