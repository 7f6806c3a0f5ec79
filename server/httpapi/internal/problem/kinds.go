package problem

// Problems with the form of a request.
var (
	KindInvalid       = &Kind{400, "invalid-request", "The request is not valid", false}
	KindBucket        = &Kind{400, "bad-bucket", "The bucket name is not valid", false}
	KindKey           = &Kind{400, "bad-key", "The key is not valid", false}
	KindParameter     = &Kind{400, "bad-parameter", "A query parameter is not valid", false}
	KindHeader        = &Kind{400, "bad-header", "A header is not valid", false}
	KindContext       = &Kind{400, "bad-context", "The context token is not valid", false}
	KindBody          = &Kind{400, "bad-body", "The request body is not valid", false}
	KindCursor        = &Kind{400, "bad-cursor", "The cursor is not valid", false}
	KindMethod        = &Kind{405, "method-not-allowed", "Method not allowed", false}
	KindNotAcceptable = &Kind{406, "not-acceptable", "No acceptable response format", false}
	KindLength        = &Kind{411, "length-required", "Content-Length is required", false}
	KindBatchFull     = &Kind{413, "batch-answer-too-large", "The batch response is too large", false}
	KindMapFull       = &Kind{413, "map-too-large", "The map would be too large", false}
	KindValueSize     = &Kind{413, "value-too-large", "The value is too large", false}
	KindEntries       = &Kind{413, "too-many-index-entries", "The value has too many index entries", false}
	KindPatchType     = &Kind{415, "unsupported-patch-type", "The patch format is not supported", false}
)

// Problems with the caller, or with what it has addressed.
var (
	KindUnauthenticated = &Kind{401, "unauthenticated", "Credentials are missing or invalid", false}
	KindHost            = &Kind{403, "unknown-host", "The host name is not allowed", false}
	KindOrigin          = &Kind{403, "cross-origin", "Cross-origin requests are not allowed", false}
	KindForbidden       = &Kind{403, "forbidden", "Permission denied", false}
	KindTLSRequired     = &Kind{403, "tls-required", "HTTPS is required", false}
	KindNoRoute         = &Kind{404, "no-such-resource", "Resource not found", false}
	KindAbsent          = &Kind{404, "key-not-found", "The key has no value", false}
	KindNoNode          = &Kind{404, "no-such-node", "Node not found", false}
	KindNoBackup        = &Kind{404, "backup-not-found", "Backup or job not found", false}
	KindNoLink          = &Kind{404, "link-not-found", "The bucket has no link", false}
	KindNoIndex         = &Kind{404, "index-not-found", "The bucket has no such index", false}
	KindWrongCluster    = &Kind{421, "wrong-cluster", "The node belongs to another cluster", false}
	KindAuthRateLimited = &Kind{429, "too-many-tries", "Too many failed authentication attempts", true}
)

// Problems with the state of a key, a bucket or the cluster.
var (
	KindSiblings         = &Kind{409, "too-many-siblings", "The key has too many siblings", false}
	KindObjectSize       = &Kind{409, "siblings-too-large", "The key's siblings exceed the size limit", false}
	KindRepairRunning    = &Kind{409, "repair-running", "A repair is already running", true}
	KindFeatureOff       = &Kind{409, "feature-off", "Not all members support this feature", false}
	KindFutureTimestamp  = &Kind{409, "stamp-in-future", "The key has a value with a future timestamp", false}
	KindAttemptRefused   = &Kind{409, "attempt-refused", "The attempt has missed its window", true}
	KindHedgeRefused     = &Kind{409, "hedge-refused", "Writes to this bucket cannot be hedged", false}
	KindTargetNotAllowed = &Kind{409, "target-not-allowed", "The target is not listed in backup_targets", false}
	KindTargetUnusable   = &Kind{409, "target-unusable", "The target cannot be used", true}
	KindNoFeed           = &Kind{409, "no-change-feed", "The bucket has no change feed", false}
	KindResultLost       = &Kind{409, "result-lost", "The write was applied, but its result is lost", false}
	KindForgotten        = &Kind{
		409, "outcome-forgotten", "The outcome of an earlier attempt is no longer known", false,
	}
	KindLinkConflict  = &Kind{409, "link-conflict", "The link cannot be changed in this way", false}
	KindLinkPaused    = &Kind{409, "link-paused", "The link is paused", true}
	KindCursorExpired = &Kind{410, "cursor-expired", "The cursor has expired", false}
	KindMapChanged    = &Kind{412, "map-changed", "The map has changed since it was read", false}
	KindNotVisible    = &Kind{
		412, "context-not-visible", "No reachable replica has caught up with the context", true,
	}
	KindCondition    = &Kind{412, "condition-failed", "The condition was not met", false}
	KindInvalidValue = &Kind{422, "value-does-not-fit", "The value is not valid for the bucket's mode", false}
	KindCounterRange = &Kind{422, "counter-out-of-range", "The counter would overflow", false}
	KindKeyReused    = &Kind{
		422, "idempotency-key-reused", "The idempotency key belongs to a different request", false,
	}
	KindIncomplete = &Kind{409, "revocation-incomplete", "Some members have not confirmed the revocation", true}
	// KindPrecondition is retryable because the obstacle to a change, such as a running transfer,
	// may be temporary.
	KindPrecondition = &Kind{409, "precondition", "The cluster does not allow this change now", true}
	// KindMode is the problem kind for an unsupported change of a bucket's conflict mode or
	// partition delimiter.
	KindMode = &Kind{409, "conflicts-differ", "The bucket has a different conflict mode or delimiter", false}
	// KindOverQuota is not a server error, because clients and proxies would then try other nodes.
	KindOverQuota = &Kind{422, "quota-exceeded", "The bucket has reached its quota", false}
	// KindDropped does not have the status 409, after which clients repeat a read-modify-write.
	KindDropped = &Kind{422, "bucket-dropped", "The bucket was dropped", false}
)

// Failures of a node or of the cluster.
var (
	KindCorrupt         = &Kind{500, "replica-corrupt", "A replica's data is corrupt", true}
	KindInternal        = &Kind{500, "internal", "Internal error", true}
	KindCounterBusy     = &Kind{503, "counter-busy", "The key has too many unsettled writes", true}
	KindHintsFull       = &Kind{503, "hints-full", "Hint storage is full", true}
	KindGone            = &Kind{503, "bucket-dropping", "The bucket is being dropped", true}
	KindOverloaded      = &Kind{503, "overloaded", "The node is overloaded", true}
	KindStaleRing       = &Kind{503, "ring-changing", "The placement of the key is changing", true}
	KindNotReady        = &Kind{503, "not-ready", "The node is not ready to serve", true}
	KindUnreachable     = &Kind{503, "unreachable", "The replicas cannot be reached", true}
	KindUnknown         = &Kind{503, "outcome-unknown", "The outcome is unknown", true}
	KindQuorum          = &Kind{503, "quorum-not-reached", "Too few replicas responded", true}
	KindCanceled        = &Kind{503, "canceled", "The request was cancelled", true}
	KindFeedUnavailable = &Kind{503, "feed-unavailable", "The node cannot serve the change feed", true}
	KindIndexNotReady   = &Kind{503, "index-not-ready", "The index is still being built", true}
	KindStreams         = &Kind{503, "too-many-streams", "Too many change feeds are open", true}
	KindContended       = &Kind{503, "contended", "Too many concurrent requests for the key", true}
	KindLinkUnavailable = &Kind{503, "link-unavailable", "A site of the link is unavailable", true}
	KindWaiters         = &Kind{503, "too-many-waiters", "Too many requests are waiting", true}
	KindDeadline        = &Kind{504, "deadline-exceeded", "The request timed out", true}
	KindDiskFull        = &Kind{507, "disk-full", "A disk is full", true}
	// KindInDoubt is not retryable, because the key stays in doubt until an operator acts.
	KindInDoubt = &Kind{503, "in-doubt", "The latest write may have been lost", false}
)
