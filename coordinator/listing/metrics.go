package listing

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	rowsRead, entriesRead, documentsRead prometheus.Counter
}

func newMetrics(r prometheus.Registerer) metrics {
	counter := func(name, help string) prometheus.Counter {
		return promauto.With(r).NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	return metrics{
		rowsRead: counter("starling_list_rows_read_total",
			"Rows that this node read to list keys, including deleted and expired rows. "+
				"Counts listings that any node coordinates."),
		entriesRead: counter("starling_index_entries_read_total",
			"Index entries that this node read, including removed entries that await compaction. "+
				"Counts queries that any node coordinates."),
		documentsRead: counter("starling_query_documents_read_total",
			"Documents that this node read to coordinate queries or to count its own replicas, including those "+
				"that did not match."),
	}
}
