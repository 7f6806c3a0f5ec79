# The behavior that every client must have. `make test-clients` runs each case with each client, against three
# real nodes behind a proxy.
#
# A case runs on four networks: a clean one, and ones that lose responses, delay responses and repeat requests.
# A case that is `scripted` injects its own faults, and runs only on the clean network. Cases with the same
# `mode` share a bucket, so each uses its own keys. The bucket of a `delimited` case has the partition delimiter "/".
# The bucket of a `dropped` case has been declared and dropped. The bucket of an `indexed` case has the index
# by_author on /author and /n, and each such case uses its own authors.
#
# A hedge would use up a fault of a script, so the clients of a scripted case do not hedge unless it is also
# `hedged`. The calls of such a case time out before their first attempt does.
#
# A case that is `shared` is scripted, has one endpoint by default, and does not apply to the blocking Python client.
#
# A step is a call with its arguments, which a driver passes to its client. These fields are for the runner:
#
#   want       Fields that the result must have. Without `error`, the call must succeed. The error "any"
#              matches every error.
#   until      Like want, but the call is repeated until it matches. No result may match `never`, and only a
#              write that may have been applied may fail.
#   as         Names the result. In later steps, "$name.field" is one of its fields, and ">$name.field" matches
#              a higher number.
#   times      Makes this many calls at once.
#   observed   The runner makes the call with its own Go client, so that a busy driver does not delay it.
#   faults     What the proxy does to the next requests, in order; see faultProxy. A fault that ends in "..."
#              lasts until the end of the step.
#   together   Starts these calls in one turn of the event loop. In their strings, "#" counts up to `times`. Some
#              must share a request, or none if the step is `alone`. The proxy can wait for those that are not `last`.
#   meanwhile  The step that the fault "interleave" runs before it forwards its request, and "interrupt" after.
#
# `update` appends `value` to the current value, or replaces it by `merge`.
# With `resolve`, siblings are sorted and joined by "+".
# With `strict`, a get, patch or delete uses sloppy=false.
# `scan_keys` and `scan_values` sort their results, and scan each segment in turn. `scan_pages` returns one page.
# So does `query_pages`. In a query, a list stands for any of its values.
# In a query, a filter or an edit, {exact: DIGITS} is an exact number, and {time: TEXT} the language's type for a time.
# A page reports in `marks` which of its values are partial, and has the `context` of its last value.
# `cancel` cancels the running call that has the same handle. After `close`, the next step gets a new client.
# The proxy itself runs `release`, which delivers the held requests, and `wait_idle`, which waits until the
# client has no request open.

# Values

- name: a value keeps its bytes, content type and metadata
  mode: siblings
  steps:
    - {op: get, key: plain, want: {absent: true}}
    - {op: put, key: plain, value: !!binary AP/+gA==, content_type: image/png, meta: {Author: Zoë}, as: put}
    - op: get
      key: plain
      context: $put.context
      want: {value: !!binary AP/+gA==, content_type: image/png, meta: {author: Zoë}, expires: 0}
    - {op: put, key: plain, value: ""}
    - {op: get, key: plain, want: {value: ""}}
    - {op: delete, key: plain}
    - {op: get, key: plain, want: {absent: true}}

- name: keys arrive byte for byte
  mode: lww
  steps:
    - {op: put, key: odd/a/../b//, value: "1"}
    - {op: put, key: "odd/%2F ?#&+\\é😀\0\n", value: "2"}
    - {op: put, key: !!binary b2RkL/8=, value: "3"}
    - {op: keys, prefix: odd/, want: {keys: ["odd/%2F ?#&+\\é😀\0\n", odd/a/../b//, !!binary b2RkL/8=]}}
    - {op: values, prefix: "odd/%2F ?#&+", want: {values: ["2"]}}
    - {op: values, prefix: odd/, after: odd/a/../b//, want: {values: ["3"]}}
    - {op: get, key: !!binary b2RkL/8=, want: {value: "3"}}

- name: dots are keys and not directories
  mode: siblings
  steps:
    - {op: get, key: ., want: {absent: true}}
    - {op: put, key: .., value: a}
    - {op: update, key: .., value: b}
    - {op: update, key: ., value: c}
    - {op: get, key: .., want: {value: ab}}
    - {op: delete, key: ..}
    - {op: batch, ops: [{op: get, key: ..}, {op: get, key: .}], want: {results: [{absent: true}, {value: c}]}}

- name: siblings are never mistaken for a value
  mode: siblings
  steps:
    - {op: put, key: sib, value: a, context: none}
    - {op: put, key: sib, value: !!binary /w==, context: none}
    - {op: get, key: sib, want: {error: siblings, siblings: [a, !!binary /w==]}}
    - {op: update, key: sib, value: x, want: {error: siblings}}
    - {op: batch, ops: [{op: get, key: sib}], want: {results: [{error: siblings}]}}
    - {op: values, prefix: sib, want: {error: siblings}}
    - {op: watch, key: sib, want: {error: siblings}}
    - {op: get, key: sib, resolve: true, want: {value: !!binary YSv/}}
    - {op: update, key: sib, value: x, resolve: true}
    - {op: get, key: sib, want: {value: !!binary YSv/eA==}}

- name: an update keeps the expiry time, content type and metadata
  mode: siblings
  steps:
    - {op: put, key: kept, value: a, ttl_ms: 600000, content_type: text/csv, meta: {by: me}}
    - {op: get, key: kept, as: before, want: {expires: ">0"}}
    - {op: update, key: kept, value: b}
    - {op: get, key: kept, want: {value: ab, expires: $before.expires, content_type: text/csv, meta: {by: me}}}
    - {op: put, key: kept, value: c, ttl_ms: 300000, context: none}
    - {op: update, key: kept, value: d, resolve: true}
    - {op: get, key: kept, want: {value: ab+cd, expires: $before.expires}}
    - {op: update, key: kept, value: e, ttl_ms: 900000}
    - {op: get, key: kept, want: {expires: ">$before.expires"}}

- name: an update of an absent key keeps a concurrent write
  mode: siblings
  scripted: true
  steps:
    - {op: update, key: race, value: a, faults: [pass, interleave], meanwhile: {op: put, key: race, value: b}}
    - {op: get, key: race, want: {error: siblings, siblings: [a, b]}}

- name: a retried put does not undo a later write
  mode: siblings
  scripted: true
  steps:
    - {op: put, key: late, value: a, faults: [lose, interleave], meanwhile: {op: update, key: late, value: b}}
    - {op: get, key: late, want: {value: ab}}

# Counters and maps

- name: increments count once
  mode: counter
  steps:
    - {op: add, key: n/add, delta: -3, want: {count: -3}}
    - {op: add, key: n/add, delta: 2, times: 8}
    - {op: add, key: n/add, delta: 100, idempotency_key: order-1}
    - {op: add, key: n/add, delta: 100, idempotency_key: order-1}
    - {op: batch, ops: [{op: add, key: n/add, delta: 1000}, {op: add, key: .., delta: 5}], want: {results: [{}, {count: 5}]}}
    - {op: get, key: n/add, want: {value: "1113"}}

- name: edits of a map apply once
  mode: map
  steps:
    - op: patch
      key: doc
      edits: [[set, [a/b, "~"], 1], [set, [old], 2], [add-to-set, [tags], sea], [add-to-set, [tags], sun]]
      want: {value: '{"a/b":{"~":1},"old":2,"tags":["sea","sun"]}'}
    - {op: patch, key: doc, edits: [[increment, [n], 1]], times: 8}
    - {op: patch, key: doc, merge: {a/b: null, city: Bern}}
    - {op: batch, ops: [{op: patch, key: doc, edits: [[remove, [old]], [remove-from-set, [tags], sun], [increment, [n], 1]]}]}
    - {op: get, key: doc, want: {value: '{"city":"Bern","n":9,"tags":["sea"]}'}}

- name: a minimal patch applies once and returns nothing
  mode: map
  steps:
    - {op: patch_minimal, key: quiet, edits: [[increment, [n], 1]], want: {absent: true}}
    - {op: patch_minimal, key: quiet, edits: [[increment, [n], 1]], times: 4}
    - {op: get, key: quiet, want: {value: '{"n":5}'}}

- name: a minimal patch does not ask for the map
  mode: map
  scripted: true
  steps:
    - {op: patch_minimal, key: unasked, merge: {a: 1}, faults: [minimal]}

- name: a delete with a context removes only what was seen
  mode: map
  steps:
    - {op: patch, key: cart, edits: [[increment, [milk], 1]], as: seen}
    - {op: patch, key: cart, edits: [[increment, [tea], 1]]}
    - {op: delete, key: cart, context: $seen.context}
    - {op: get, key: cart, want: {value: '{"tea":1}'}}

# A put with a context writes only the changed fields; see "Contexts" in docs/design/maps.md.
- name: an update of a map that was deleted since its read starts over
  mode: map
  scripted: true
  steps:
    - {op: patch, key: article, merge: {body: old, title: One}}
    - op: update
      key: article
      merge: {body: new, title: One}
      faults: [pass, interleave]
      meanwhile: {op: delete, key: article}
      until: {} # If a node abandons a slow owner, the put may have been applied, and the update must not start over.
    - {op: get, key: article, want: {value: '{"body":"new","title":"One"}'}}

# Conditions and locks

- name: a conditional write reports its own success
  mode: linearizable
  steps:
    - {op: put, key: cas, value: a, if_absent: true, as: first}
    - {op: put, key: cas, value: b, if_absent: true, want: {error: condition-failed, maybe_applied: false}}
    - {op: put, key: cas, value: c, if_match: $first.etag, as: second, want: {fence: ">$first.fence"}}
    - {op: delete, key: cas, if_match: $first.etag, want: {error: condition-failed, maybe_applied: false}}
    - {op: get, key: cas, want: {value: c, etag: $second.etag, fence: $second.fence}}
    - {op: delete, key: cas, if_match: $second.etag}

- name: updates of a linearizable key are atomic
  mode: linearizable
  steps:
    - {op: update, key: atomic, value: x, times: 4}
    - {op: get, key: atomic, want: {value: xxxx}}

- name: a lock has one holder, and each has a higher fence
  mode: linearizable
  steps:
    - {op: lock, key: lock, handle: first, ttl_ms: 16000, wait_ms: 20000, as: first}
    - {op: lock, key: lock, handle: second, ttl_ms: 16000, wait_ms: 0, want: {error: locked}}
    - {op: unlock, handle: first}
    - {op: lock, key: lock, handle: second, ttl_ms: 16000, wait_ms: 0, want: {fence: ">$first.fence"}}
    - {op: unlock, handle: second}

- name: a lease outlasts its TTL, and a waiter gets it next
  mode: linearizable
  scripted: true
  steps:
    - {op: lock, key: renewed, handle: first, ttl_ms: 8000, wait_ms: 20000, as: first}
    - {op: lock, key: renewed, handle: second, ttl_ms: 8000, wait_ms: 8500, want: {error: locked}}
    - op: lock
      key: renewed
      handle: second
      ttl_ms: 8000
      wait_ms: 20000
      faults: [pass, interleave]
      meanwhile: {op: unlock, handle: first}
      want: {fence: ">$first.fence"}
    - {op: unlock, handle: second}

- name: a lease survives a renewal that it does not know of
  mode: linearizable
  scripted: true
  steps:
    - {op: lock, key: stale, ttl_ms: 60000, wait_ms: 20000}
    - {op: update, key: stale, value: ""}
    - {op: unlock}
    - {op: get, key: stale, want: {absent: true}}

- name: the holder of a broken lease learns of it, and leaves the key alone
  mode: linearizable
  scripted: true
  steps:
    - {op: lock, key: broken, ttl_ms: 8000, wait_ms: 20000}
    - {op: put, key: broken, value: other}
    - {op: wait_lost}
    - {op: unlock, want: {error: lease-lost}}
    - {op: get, key: broken, want: {value: other}}
    - {op: lock, key: broken, ttl_ms: 8000, wait_ms: 20000, want: {error: other}}

- name: a holder that is cut off stops before its lease expires
  mode: linearizable
  scripted: true
  steps:
    - {op: lock, key: cut, ttl_ms: 20000, wait_ms: 20000, as: lease}
    - {op: wait_lost, faults: [hang...]}
    - {op: get, key: cut, observed: true, want: {fence: $lease.fence}}

# Batches and listings

- name: each operation of a batch has its own outcome
  mode: lww
  steps:
    - op: batch
      ops: [{op: put, key: b/1, value: !!binary /w==}, {op: add, key: b/2, delta: 1}, {op: get, key: b/3}, {op: delete, key: b/4}]
      want: {results: [{}, {error: other, status: 422}, {absent: true}, {}]}
    - {op: batch, ops: [{op: get, key: b/1}], want: {results: [{value: !!binary /w==}]}}

- name: a batch retries the operations that failed or did not fit
  mode: counter
  scripted: true
  steps:
    - {op: batch, ops: &two [{op: add, key: r/1, delta: 1}, {op: add, key: r/2, delta: 2}], faults: [reject-first, lose]}
    - op: batch
      ops: [{op: get, key: r/1}, {op: get, key: r/2}]
      faults: [omit-first]
      want: {results: [{value: "1"}, {value: "2"}]}
    - {op: batch, ops: *two, faults: [forbid-first], want: {results: [{error: access, maybe_applied: false}, {}]}}
    - {op: batch, ops: *two, faults: [lose, forbid-first], want: {results: [{error: access, maybe_applied: true}, {}]}}
    - {op: batch, ops: *two, faults: [reject-first, forbid], want: {results: [{error: access, maybe_applied: false}, {}]}}
    - {op: batch, ops: *two, faults: [reject-first, lose, forbid], want: {results: [{error: access, maybe_applied: true}, {}]}}

- name: a listing continues after short and empty pages
  mode: lww
  scripted: true
  steps:
    - {op: batch, ops: [{op: put, key: p/1, value: a}, {op: put, key: !!binary cC/+, value: b}, {op: put, key: !!binary cC//, value: c}]}
    - {op: values, prefix: p/, faults: [empty-page, short-page, lose, short-page], want: {values: [a, b, c]}}
    - {op: keys, prefix: p/, faults: [empty-page...], want: {error: other}}
    - {op: scan_values, prefix: p/, faults: [empty-page, short-page, lose, short-page, cut], want: {values: [a, b, c]}}
    - {op: scan_keys, prefix: p/, faults: [empty-page...], want: {error: other}}
    - {op: delete_prefix, prefix: p/, after: p/0, faults: [forbid], want: {error: access, maybe_applied: false}}
    - {op: delete_prefix, prefix: p/, faults: [empty-page...], want: {error: other}}
    - {op: delete_prefix, prefix: p/, faults: [empty-page, forbid], want: {error: access, maybe_applied: true}}
    - {op: delete_prefix, prefix: p/, faults: [empty-page], want: {count: 3}}

- name: a range is paged in both directions
  mode: lww
  delimited: true
  steps:
    - {op: batch, ops: [{op: put, key: r/1, value: a}, {op: put, key: !!binary ci/+, value: b}, {op: put, key: !!binary ci//, value: c}, {op: put, key: r0/1, value: d}]}
    - {op: page, prefix: r/, reverse: true, limit: 2, want: {values: [c, b], next: !!binary ci/+}, as: newest}
    - {op: page, prefix: r/, reverse: true, limit: 2, before: $newest.next, want: {values: [a], next: ""}}
    - {op: page, prefix: r/, after: r/1, limit: 2, want: {values: [b, c], next: ""}}
    - {op: keys, prefix: r/, after: r/1, before: !!binary ci//, want: {keys: [!!binary ci/+]}}
    - {op: values, prefix: r, after: r/1, reverse: true, want: {values: [d, c, b]}}
    - {op: keys, after: r/2, before: r/1, want: {error: other, status: 400}}
    - {op: keys, limit: -1, want: {error: invalid}}
    - {op: page, limit: 0, want: {error: invalid}}
    - {op: delete_prefix, prefix: r/}
    - {op: keys, prefix: r, want: {keys: [r0/1]}}

- name: a range requests only its limit, and resumes after broken pages
  mode: lww
  delimited: true
  scripted: true
  steps:
    - {op: batch, ops: [{op: put, key: p/1, value: a}, {op: put, key: !!binary cC/+, value: b}, {op: put, key: !!binary cC//, value: c}]}
    - {op: values, prefix: p/, reverse: true, limit: 2, faults: [limit-2, forbid...], want: {values: [c, b]}}
    - {op: page, prefix: p/, limit: 2, faults: [limit-2, forbid...], want: {values: [a, b]}}
    - {op: page, prefix: p/, reverse: true, limit: 3, faults: [short-page, limit-2], want: {values: [c, b, a], next: ""}}
    - {op: values, prefix: p/, faults: [limit-100], want: {values: [a, b, c]}}
    - {op: values, prefix: p/, faults: [short-page, limit-1000], want: {values: [a, b, c]}}
    - {op: values, prefix: p/, reverse: true, faults: [short-page, lose, short-page, cut], want: {values: [c, b, a]}}
    - {op: values, prefix: p/, before: !!binary cC//, faults: [short-page, cut], want: {values: [a, b]}}
    - {op: keys, prefix: p/, reverse: true, faults: [empty-page...], want: {error: other}}

- name: the segments of a scan return each key once
  mode: lww
  steps:
    - {op: batch, ops: [{op: put, key: scan/1, value: a}, {op: put, key: scan/2, value: b}, {op: put, key: !!binary c2Nhbi//, value: c}, {op: put, key: scan0, value: d}]}
    - {op: scan_keys, prefix: scan/, want: {keys: [scan/1, scan/2, !!binary c2Nhbi//]}}
    - {op: scan_values, prefix: scan, segments: 3, want: {values: [a, b, c, d]}}
    - {op: scan_pages, segment: 3, segments: 3, want: {error: invalid}}
    - {op: scan_pages, segments: 65537, want: {error: invalid}}

- name: a scan resumes from the cursor of a page
  mode: lww
  delimited: true
  scripted: true
  steps:
    - {op: batch, ops: [{op: put, key: scan/1, value: a}, {op: put, key: scan/2, value: b}, {op: put, key: scan/3, value: c}]}
    - {op: scan_pages, prefix: scan/, faults: [short-page], want: {keys: [scan/1]}, as: first}
    - {op: scan_values, prefix: scan/, cursor: $first.cursor, want: {values: [b, c]}}
    - {op: scan_pages, prefix: scan/, cursor: $first.cursor, want: {keys: [scan/2, scan/3], cursor: ""}}
    - {op: scan_keys, prefix: other/, cursor: $first.cursor, want: {error: other, status: 400}}

- name: deleting a prefix keeps its bounds on every page
  mode: lww
  scripted: true
  steps:
    - {op: batch, ops: [{op: put, key: bounds/1, value: x}, {op: put, key: bounds/2, value: x}, {op: put, key: bounds/3, value: x}]}
    - {op: delete_prefix, prefix: bounds/, before: "3", want: {error: other, status: 400}}
    - {op: delete_prefix, prefix: bounds/, after: bounds/1, before: bounds/3, faults: [empty-page], want: {count: 1}}
    - {op: keys, prefix: bounds/, want: {keys: [bounds/1, bounds/3]}}

- name: deleting a prefix leaves other keys
  mode: siblings
  steps:
    - {op: batch, ops: [{op: put, key: u/42/a, value: x}, {op: put, key: u/42/b, value: x}, {op: put, key: u/420, value: x}]}
    - {op: delete_prefix, prefix: "", want: {error: invalid}}
    - {op: delete_prefix, prefix: u/42/}
    - {op: keys, prefix: u/, want: {keys: [u/420]}}

# The source is "Listing keys" in docs/build/keys.md: `after` is the lower bound even in a reverse listing.
- name: a cursor continues a page in either direction, and cannot widen the range
  mode: lww
  steps:
    - {op: batch, ops: [{op: put, key: c/1, value: a}, {op: put, key: c/2, value: b}, {op: put, key: c/3, value: c}]}
    - {op: page, prefix: c/, limit: 2, want: {values: [a, b]}, as: up}
    - {op: page, prefix: c/, limit: 2, cursor: $up.next, want: {values: [c], next: ""}}
    - {op: page, prefix: c/, reverse: true, limit: 2, want: {values: [c, b]}, as: down}
    - {op: page, prefix: c/, reverse: true, limit: 2, cursor: $down.next, want: {values: [a], next: ""}}
    - {op: keys, prefix: c/, after: c/2, cursor: c/0, want: {keys: [c/3]}}
    - {op: keys, prefix: c/, reverse: true, before: c/2, cursor: c/9, want: {keys: [c/1]}}

# Indexes, filters and chosen fields

- name: a query is paged in both directions
  mode: lww
  indexed: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: batch
      ops:
        - {op: put, key: page/a, value: &ada3 '{"author":"ada","n":3}'}
        - {op: put, key: page/b, value: &ada1 '{"author":"ada","n":1}'}
        - {op: put, key: page/c, value: &ada2 '{"author":"ada","n":2}'}
    - {op: query, index: by_author, equal: [ada], want: {values: [*ada1, *ada2, *ada3], partial: false}}
    - {op: query_keys, index: by_author, equal: [ada], gt: 1, lte: 3, want: {keys: [page/c, page/a]}}
    - {op: query_keys, index: by_author, equal: [ada], gte: 0, lt: 3, limit: 1, want: {keys: [page/b]}}
    - {op: query_page, index: by_author, equal: [ada], reverse: true, limit: 2, want: {values: [*ada3, *ada2]}, as: newest}
    - {op: query_page, index: by_author, equal: [ada], reverse: true, limit: 2, cursor: $newest.next, want: {values: [*ada1], next: ""}}
    - {op: query, index: by_author, equal: [ada], cursor: $newest.next, want: {error: other, problem: /problems/bad-cursor}}
    - {op: query_pages, index: by_author, equal: [ada], page_size: 1, want: {values: [*ada1]}, as: first}
    - {op: query_keys, index: by_author, equal: [ada], cursor: $first.next, want: {keys: [page/c, page/a]}}
    - {op: count, index: by_author, equal: [ada], gt: 1, want: {count: 2, partial: false}}
    - {op: query_page, index: by_author, limit: 0, want: {error: invalid}}
    - {op: count, index: a/b, want: {error: invalid}}

- name: a query fills its page from short, empty and broken pages, and skips nothing
  mode: lww
  indexed: true
  scripted: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: batch
      ops:
        - {op: put, key: fill/1, value: &fay1 '{"author":"fay","n":1}'}
        - {op: put, key: fill/2, value: &fay2 '{"author":"fay","n":2}'}
        - {op: put, key: fill/3, value: &fay3 '{"author":"fay","n":3}'}
        - {op: put, key: fill/4, value: '{"author":"fay","n":4}'}
    - op: query_page
      index: by_author
      equal: [fay]
      limit: 3
      faults: [empty-page, short-page, lose, cut, limit-2, forbid...]
      want: {values: [*fay1, *fay2, *fay3]}
      as: filled
    - {op: query_keys, index: by_author, equal: [fay], cursor: $filled.next, want: {keys: [fill/4]}}
    - {op: query, index: by_author, faults: [empty-page...], want: {error: other}}

- name: a query merges several values, and compares numbers exactly
  mode: lww
  indexed: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: batch
      ops:
        - {op: put, key: exact/1, value: '{"author":"bob","n":9007199254740992}'}
        - {op: put, key: exact/2, value: '{"author":"eve","n":9007199254740993}'}
        - {op: put, key: exact/3, value: '{"author":"bob","n":9007199254740994}'}
        - {op: put, key: exact/4, value: '{"author":null}'}
    - {op: query_keys, index: by_author, equal: [[eve, bob]], want: {keys: [exact/1, exact/2, exact/3]}}
    - {op: query_keys, index: by_author, equal: [[eve, bob], &odd {exact: "9007199254740993"}], want: {keys: [exact/2]}}
    - {op: query_keys, index: by_author, equal: [[eve, bob]], gt: *odd, want: {keys: [exact/3]}}
    - {op: keys, prefix: exact/, where: [[/n, "=", *odd]], want: {keys: [exact/2]}}
    - {op: query_keys, index: by_author, equal: [null], want: {keys: [exact/4]}}
    - {op: query_page, index: by_author, equal: [[]], limit: 1, want: {values: [], next: ""}}
    - {op: count, index: by_author, equal: [[]], want: {count: 0}}

- name: a time is stored and compared in UTC with three decimals
  mode: linearizable
  indexed: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: patch
      key: time/1
      edits: [[set, [author], tim], [set, [n], &ten {time: "2026-03-01T12:00:00+02:00"}]]
      want: {value: '{"author":"tim","n":"2026-03-01T10:00:00.000Z"}'}
    - op: patch
      key: time/2
      edits: [[set, [author], tim], [set, [n], {time: "2026-03-01T09:00:00.500999-01:00"}]]
      want: {value: '{"author":"tim","n":"2026-03-01T10:00:00.500Z"}'}
    - {op: query_keys, index: by_author, equal: [tim], gte: *ten, want: {keys: [time/1, time/2]}}
    - {op: keys, prefix: time/, where: [[/n, ">", *ten]], want: {keys: [time/2]}}
    - {op: patch, key: time/1, edits: [[test, [n], *ten], [test-that, [n], "<=", *ten], [set, [seen], true]]}

- name: queries and counts take a prefix and a filter
  mode: lww
  indexed: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: batch
      ops:
        - {op: put, key: text/1, value: '{"author":"pia","n":["tea","team"],"items":[{"sku":"a1"},{"sku":"b1"}]}'}
        - {op: put, key: text/2, value: '{"author":"pia","n":"tee","items":[{"sku":"b2"}],"deleted_at":1}'}
        - {op: put, key: text/3, value: '{"author":"pia","n":"milk"}'}
    - {op: query_keys, index: by_author, equal: [pia], prefix: te, want: {keys: [text/1, text/2]}}
    - {op: query_keys, index: by_author, equal: [pia], prefix: te, gt: a, want: {error: other, status: 400}}
    - {op: count, index: by_author, equal: [pia], prefix: te, want: {count: 2, estimated: false}}
    - {op: count, index: by_author, equal: [pia], prefix: "", want: {count: 3}}
    - {op: count, index: by_author, equal: [pia], prefix: te, where: [[/deleted_at, exists, false]], want: {count: 1}}
    - {op: query_keys, index: by_author, equal: [pia], where: [[/items/sku, prefix, a]], want: {keys: [text/1]}}
    - {op: keys, prefix: text/, where: [["/items/*/sku", prefix, b], [/deleted_at, exists, true]], want: {keys: [text/2]}}

- name: the status of an index counts the keys that it cannot hold
  mode: lww
  indexed: true
  scripted: true
  steps:
    - {op: wait_for_index, index: by_author}
    - {op: put, key: skipped, value: not JSON}
    - {op: index_status, index: by_author, until: {skipped_keys: ">0"}}

- name: queries, listings and scans filter, and chosen fields cannot be written back
  mode: siblings
  indexed: true
  steps:
    - {op: wait_for_index, index: by_author}
    - {op: put, key: chosen/1, value: &whole '{"author":"joe","n":1,"tags":["new"]}'}
    - {op: put, key: chosen/2, value: '{"author":"joe","n":2,"tags":["new"]}', context: none}
    - {op: put, key: chosen/2, value: '{"author":"joe","n":3}', context: none}
    - {op: put, key: chosen/3, value: '{"author":"joe","n":4}'}
    - {op: query, index: by_author, equal: [joe], fields: [/n], want: {error: siblings, siblings: ['{"n":2}', '{"n":3}']}}
    - {op: query, index: by_author, equal: [joe], fields: [/n], where: &new [[/tags, "=", new]], resolve: true, want: &chosen {values: ['{"n":1}', '{"n":2}+{"n":3}']}}
    - {op: values, prefix: chosen/, fields: [/n], where: *new, resolve: true, want: *chosen}
    - {op: scan_values, prefix: chosen/, fields: [/n], where: *new, resolve: true, want: *chosen}
    - {op: scan_keys, prefix: chosen/, where: [[/n, ">", 1], [/tags, "!=", new]], want: {keys: [chosen/2, chosen/3]}}
    - {op: query_page, index: by_author, equal: [joe], fields: [/n], limit: 1, as: part}
    - {op: put, key: chosen/1, value: x, context: $part.context, want: {error: invalid}}
    - {op: delete, key: chosen/1, context: $part.context, want: {error: invalid}}
    - {op: batch, ops: [{op: put, key: chosen/1, value: x, context: $part.context}], want: {error: invalid}}
    - {op: query_page, index: by_author, equal: [joe], limit: 1, want: {values: [*whole]}, as: all}
    - {op: put, key: chosen/1, value: x, context: $all.context}
    - {op: get, key: chosen/1, want: {value: x}}

- name: the mark of a partial page stays with a query, a listing or a scan
  mode: lww
  indexed: true
  scripted: true
  steps:
    - {op: wait_for_index, index: by_author}
    - op: batch
      ops:
        - {op: put, key: mark/1, value: '{"author":"max","n":1}'}
        - {op: put, key: mark/2, value: '{"author":"max","n":2}'}
        - {op: put, key: mark/3, value: '{"author":"max","n":3}'}
    - {op: query_page, index: by_author, equal: [max], limit: 3, allow_partial: true, faults: [short-page, partial-page], want: &marked {partial: true, marks: [false, true, true]}}
    - {op: page, prefix: mark/, limit: 3, allow_partial: true, faults: [short-page, partial-page], want: *marked}
    - {op: query, index: by_author, equal: [nobody], allow_partial: true, faults: [partial-page], want: {values: [], partial: true}}
    - {op: keys, prefix: mark/none, allow_partial: true, faults: [partial-page], want: {keys: [], partial: true}}
    - {op: scan_keys, prefix: mark/none, allow_partial: true, faults: [partial-page], want: {keys: [], partial: true}}
    - {op: count, index: by_author, equal: [max], allow_partial: true, faults: [partial-page], want: {partial: true}}
    - {op: page, prefix: mark/, before: mark/4, reverse: true, limit: 1, allow_partial: true, want: {partial: false}, as: first}
    - {op: keys, prefix: mark/, before: mark/4, reverse: true, allow_partial: true, cursor: $first.next, faults: [short-page], want: {keys: [mark/2, mark/1]}}

- name: a query is a read that waits for a new index, and fails without one
  mode: lww
  indexed: true
  scripted: true
  steps:
    - {op: put, key: new/1, value: '{"email":"a@b"}'}
    - {op: query, index: by_email, want: &unknown {error: other, status: 404, problem: /problems/index-not-found}}
    - {op: wait_for_index, index: by_email, want: {error: other}}
    - {op: declare, indexes: {by_email: [/email]}}
    - {op: wait_for_index, index: by_email}
    - {op: query_keys, index: by_email, equal: [a@b], faults: [building, building, building, gateway], want: {keys: [new/1]}}
    - {op: query, index: by_email, timeout_ms: 1500, faults: [building...], want: {error: unavailable, problem: /problems/index-not-ready, maybe_applied: false}}
    - {op: count, index: by_email, timeout_ms: 1500, faults: [lose...], want: {error: unavailable, maybe_applied: false}}
    - {op: declare, indexes: {by_email: null}}
    - {op: count, index: by_email, want: *unknown}
    - {op: wait_for_index, index: by_author}

# Watches and feeds. The first step with a handle opens the stream, and each step returns its next event.

- name: a watch sees a key appear, change and disappear
  mode: lww
  steps:
    - {op: watch, key: w, want: {absent: true}}
    - {op: put, key: w, value: a}
    - {op: watch, want: {value: a}}
    - {op: put, key: w, value: b}
    - {op: watch, until: {value: b}, never: {absent: true}}
    - {op: delete, key: w}
    - {op: watch, until: {absent: true}, never: {value: a}}

- name: a watch outlasts an outage and the client's timeout, but not a denial
  mode: lww
  scripted: true
  steps:
    - {op: watch, key: outage, wait_ms: 50, timeout_ms: 500, want: {absent: true}}
    - op: watch
      faults: [pass, gateway, reject, lose, internal, reject, reject, interleave]
      meanwhile: {op: put, key: outage, value: a}
      want: {value: a}
    - {op: watch, faults: [forbid], want: {error: access}}

- name: a feed delivers a snapshot and then changes, and resumes from a cursor
  mode: map
  steps:
    - {op: patch, key: f/1, merge: {a: "é\u0085"}}
    - {op: changes, prefix: f/, want: {type: snapshot_start}}
    - {op: changes, until: {type: put, key: f/1, value: "{\"a\":\"é\u0085\"}"}, never: {type: snapshot_end}}
    - {op: changes, until: {type: snapshot_end}}
    - {op: changes, until: {type: checkpoint}, as: saved}
    - {op: delete, key: f/1}
    - {op: changes, until: {type: delete, key: f/1}, never: {type: snapshot_start}}
    - {op: changes, handle: resumed, prefix: f/, since: $saved.cursor, until: {type: delete, key: f/1}, never: {type: snapshot_start}}

- name: a feed distinguishes expiry from deletion
  mode: map
  steps:
    - {op: changes, prefix: x/, since: now, want: {type: checkpoint}}
    - {op: patch, key: x/bought, merge: {a: 1}, ttl_ms: 600000}
    - {op: delete, key: x/bought}
    - {op: changes, until: {type: delete, key: x/bought, expired: false}}
    - {op: patch, key: x/left, merge: {a: 1}, ttl_ms: 1000}
    - {op: changes, until: {type: delete, key: x/left, expired: true}}

- name: a feed that is cut off within an event misses nothing
  mode: map
  scripted: true
  steps:
    - {op: changes, prefix: g/, since: now, faults: [lose], want: {type: checkpoint}}
    - {op: patch, key: g/1, merge: {a: 1}}
    - {op: changes, faults: [reject, feed-stopping, internal], until: {type: put, key: g/1}, never: {type: snapshot_start}}
    - {op: changes, handle: expired, faults: [feed-expired], want: {error: cursor-expired}}

# Errors

- name: a write to a dropped bucket is not retried
  mode: lww
  dropped: true
  scripted: true
  steps:
    # A retry would get the 403.
    - {op: put, key: k, value: a, faults: [pass, forbid...], want: {error: other, status: 422, maybe_applied: false}}
    - {op: update, key: k, value: a, faults: [pass, pass, forbid...], want: {error: other, status: 422}}
    - op: batch
      ops: [{op: put, key: k, value: a}, {op: get, key: k}]
      faults: [pass, forbid...]
      want: {results: [{error: other, status: 422}, {absent: true}]}

- name: a write beyond the quota is not retried
  mode: lww
  scripted: true
  steps:
    # A retry would get the 403.
    - {op: put, key: q, value: a, faults: [quota, forbid...], want: {error: quota-exceeded, status: 422, maybe_applied: false}}
    - {op: update, key: q, value: a, faults: [pass, quota, forbid...], want: {error: quota-exceeded}}
    - {op: put, key: q, value: a, faults: [lose, quota], want: {error: quota-exceeded, maybe_applied: true}}
    - op: batch
      ops: [{op: put, key: q/1, value: a}, {op: put, key: q/2, value: a}]
      faults: [quota-first, forbid...]
      want: {results: [{error: quota-exceeded, maybe_applied: false}, {}]}

- name: an error says whether the write may have been applied
  mode: lww
  scripted: true
  steps:
    - {op: put, key: e, value: a, faults: [reject, forbid], want: {error: access, status: 403, maybe_applied: false}}
    - {op: put, key: e, value: a, faults: [lose, forbid], want: {error: access, maybe_applied: true}}
    - {op: put, key: e, value: a, faults: [gateway, forbid], want: {error: access, maybe_applied: true}}
    - {op: put, key: e, value: a, faults: [internal], want: {error: other, status: 500, maybe_applied: true}}
    - {op: put, key: e, value: a, faults: [hang...], timeout_ms: 2000, want: {error: unavailable, maybe_applied: true}}
    - {op: put, key: e, value: a, faults: [reject-for-long...], want: {error: unavailable, status: 503, maybe_applied: false}}
    - {op: put, key: e, value: a, endpoints: [dead], timeout_ms: 3000, want: {error: unavailable, maybe_applied: false}}
    - {op: get, key: e, faults: [lose, forbid], want: {error: access, maybe_applied: false}}

- name: a proxy's own response is neither a value nor an absent key
  mode: lww
  scripted: true
  steps:
    - {op: get, key: proxy, faults: [not-found], want: {error: other, status: 404}}
    - {op: get, key: proxy, faults: [redirect], want: {error: other, status: 302}}
    - {op: put, key: proxy, value: a, faults: [redirect], want: {error: other, status: 302}}

- name: calls move on from endpoints that are dead, hang or reject them
  mode: counter
  scripted: true
  steps:
    - {op: add, key: moved, delta: 1, endpoints: [dead, dead, n2], times: 4}
    - {op: add, key: moved, delta: 1, faults: [reject-for-long, hang, gateway]}
    - {op: get, key: moved, want: {value: "5"}}

- name: a client refuses an endpoint of another cluster
  mode: counter
  scripted: true
  steps:
    # Even a client's first request is not retried at another cluster, which would count it again.
    - {op: add, key: site, delta: 1, faults: [lose, other-cluster...], want: {error: other, status: 421, maybe_applied: true}}
    - {op: get, key: site, endpoints: [n1, n2], want: {value: "1"}}
    - {op: get, key: site, endpoints: [n1, n2], faults: [other-cluster...], want: {error: other, status: 421}}

- name: later calls follow an endpoint that has moved to another cluster
  mode: lww
  scripted: true
  steps:
    - {op: put, key: failover, value: a, endpoints: [n1]}
    - {op: put, key: failover, value: b, endpoints: [n1], faults: [other-cluster...], want: {error: other, status: 421, maybe_applied: false}}
    - {op: get, key: failover, endpoints: [n1], faults: [other-cluster...], want: {absent: true}}

- name: invalid arguments are rejected
  mode: lww
  scripted: true
  steps:
    - {op: delete, key: "", want: {error: invalid}}
    - {op: get, bucket: a/b, key: k, want: {error: invalid}}
    - {op: put, key: k, value: a, meta: {a: "1\r\nb: 2"}, want: {error: invalid}}
    - {op: put, key: k, value: a, meta: {a b: c}, want: {error: invalid}}
    - {op: get, key: k, token: not-without-tls, want: {error: invalid}}
    - {op: lock, key: k, ttl_ms: 10, wait_ms: 0, want: {error: invalid}}
    - {op: put, key: k, value: a, if_absent: true, want: {error: other, status: 400, maybe_applied: false}}
    - {op: changes, want: {error: other, status: 409}}

# Partial and strict reads

- name: a partial read is reported
  mode: siblings
  scripted: true
  steps:
    - {op: get, key: partial, want: {absent: true, partial: false}}
    - {op: get, key: partial, faults: [partial...], timeout_ms: 2000, want: {error: unavailable}}
    - {op: update, key: partial, value: a, faults: [partial...]}
    - {op: get, key: partial, want: {value: a, partial: false}}
    - {op: get, key: partial, faults: [partial], want: {value: a, partial: true}}
    - op: batch
      ops: [{op: get, key: partial}]
      faults: [partial]
      want: {results: [{value: a, partial: true}]}
    - {op: put, key: partial, value: b, context: none}
    - {op: get, key: partial, resolve: true, faults: [partial], want: {value: a+b, partial: true}}

- name: an update in an lww bucket does not use a partial read
  mode: lww
  scripted: true
  steps: &partial-update
    - &refused-update
      op: update
      key: partial
      value: x
      faults: [partial...]
      timeout_ms: 2000
      want: {error: unavailable, maybe_applied: false}
    - {op: update, key: partial, value: a, faults: [partial]}
    - {op: update, key: partial, value: "", faults: [partial, strict]}
    - *refused-update
    - {op: get, key: partial, want: {value: a}}

- name: an update in a redis bucket does not use a partial read
  mode: redis
  scripted: true
  steps: *partial-update

- name: an update in a map bucket does not use a partial read, but a patch succeeds
  mode: map
  scripted: true
  steps:
    - {op: update, key: partial, value: '{"a":0}', faults: [partial]}
    - {op: update, key: partial, merge: {a: 1}, faults: [partial, strict]}
    - *refused-update
    - {op: patch, key: partial, merge: {b: 1}, want: {value: '{"a":1,"b":1}'}}

- name: an update starts over if its map has changed or expired
  mode: map
  scripted: true
  steps:
    - {op: update, key: restarted, value: '{"a":1}', faults: [pass, changed]}
    - {op: get, key: restarted, want: {value: '{"a":1}'}}

- name: a strict checkout can tell whether a 412 is final
  mode: map
  scripted: true
  steps:
    - {op: patch, key: checkout, edits: [[increment, [milk], 2]], strict: true, faults: [strict]}
    - {op: get, key: checkout, strict: true, faults: [strict], as: order}
    - op: delete
      key: checkout
      context: $order.context
      faults: [changed]
      want: {error: other, status: 412, maybe_applied: false}
    - op: delete
      key: checkout
      context: $order.context
      faults: [lose, changed]
      want: {error: other, status: 412, maybe_applied: true}
    - {op: delete, key: checkout, context: $order.context, strict: true, faults: [strict]}
    - {op: get, key: checkout, want: {absent: true}}

# Hedging. A case starts with a write, from which the client learns the cluster's ID and that the bucket allows
# hedges.

- name: a small range does not wait for a frozen node
  mode: lww
  delimited: true
  scripted: true
  hedged: true
  steps:
    - {op: put, key: frozen/1, value: a}
    - {op: page, prefix: frozen/, reverse: true, limit: 10, faults: [freeze], want: {values: [a]}}

- name: a query does not wait for a frozen node, even if its body is large
  mode: lww
  indexed: true
  scripted: true
  hedged: true
  steps:
    - {op: wait_for_index, index: by_author}
    - {op: put, key: frozen, value: '{"author":"flo"}'}
    - {op: query_keys, index: by_author, equal: [[flo, $large]], faults: [freeze], want: {keys: [frozen]}}

- name: reads and writes do not wait for a frozen node
  mode: lww
  scripted: true
  hedged: true
  steps:
    - {op: put, key: frozen, value: a}
    - {op: get, key: frozen, faults: [freeze], want: {value: a}}
    - {op: put, key: frozen, value: b, times: 3}
    - {op: get, key: frozen, times: 3, want: {value: b}}

- name: a call through a single endpoint is hedged, and the loser is cancelled
  mode: lww
  scripted: true
  hedged: true
  steps:
    - {op: put, key: single, value: a, endpoints: [n1]}
    - {op: delete, key: single, endpoints: [n1], faults: [hang]}
    - {op: get, key: single, endpoints: [n1], faults: [hang], want: {absent: true}}
    - {op: wait_idle}

- name: a losing attempt neither undoes later writes nor leaves a sibling
  mode: siblings
  scripted: true
  hedged: true
  steps: &late-losers
    - {op: put, key: loser, value: a}
    - {op: put, key: loser, value: b, faults: [hold]}
    - {op: put, key: loser, value: c}
    - {op: put, key: loser, value: d}
    - {op: put, key: loser, value: e}
    - {op: put, key: loser, value: f}
    - {op: release}
    - {op: get, key: loser, want: {value: f}}
    - {op: put, key: loser, value: g, faults: [hold]}
    - {op: delete, key: loser}
    - {op: release}
    - {op: get, key: loser, want: {absent: true}}
    - {op: delete, key: loser, faults: [hold]}
    - {op: put, key: loser, value: h}
    - {op: release}
    - {op: get, key: loser, want: {value: h}}

- name: a losing attempt is not the last write
  mode: lww
  scripted: true
  hedged: true
  steps: *late-losers

- name: a hedged edit counts once
  mode: map
  scripted: true
  hedged: true
  steps:
    - {op: patch, key: hedged, edits: [[increment, [n], 1]]}
    - {op: patch, key: hedged, edits: [[increment, [n], 10]], faults: [hold]}
    - {op: patch, key: hedged, edits: [[increment, [n], 100]], faults: [delay]}
    - {op: release}
    - {op: get, key: hedged, want: {value: '{"n":111}'}}

- name: a refused hedge does not fail its call
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: unhedged, value: a, faults: [slow]}
    - {op: get, key: unhedged, want: {value: a}}

- name: a refused attempt is sent again with a longer window
  mode: counter
  scripted: true
  steps:
    - {op: add, key: refused, delta: 1, faults: [refuse, refuse]}
    - {op: add, key: refused, delta: 10, faults: [refuse, forbid], want: {error: access, maybe_applied: false}}
    - {op: batch, ops: [{op: add, key: refused, delta: 100}, {op: add, key: refused/2, delta: 1}], faults: [refuse, refuse-first]}
    - {op: get, key: refused, want: {value: "101"}}

- name: another cluster does not apply a hedge
  mode: lww
  scripted: true
  hedged: true
  steps:
    - {op: put, key: home, value: a}
    - {op: put, key: home, value: b, faults: [hang, other-cluster...], want: {error: any}}
    - {op: get, key: home, endpoints: [n0], want: {absent: true}}

# Linearizable writes and silent nodes. The proxy checks in every case that a retry has the stamp of its first
# attempt, and that in a linearizable bucket it follows the earlier windows; see checkAttempt.

- name: a linearizable write leaves a frozen node, and counts once
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: left/learn, value: a}
    - {op: add, key: left, delta: 1, faults: [freeze], want: {count: 1}}
    - {op: batch, ops: [{op: add, key: left, delta: 10}, {op: put, key: left/2, value: a}], faults: [freeze]}
    - {op: get, key: left, want: {value: "11"}}

- name: a linearizable write leaves a node that freezes after it has answered a probe
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: left-later, value: a}
    - {op: put, key: left-later, value: b, faults: [freeze-later]}

- name: the first write to a linearizable bucket leaves a frozen node
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: left-first, value: a, faults: [freeze]}

- name: a first write that is conditional leaves a frozen node
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: left-conditional, value: a, if_absent: true, faults: [freeze]}

- name: a first write that is large leaves a frozen node
  mode: linearizable
  scripted: true
  hedged: true
  steps:
    - {op: put, key: left-large, value: $large, faults: [freeze]}

- name: a write in a redis bucket stays at a silent node
  mode: redis
  scripted: true
  hedged: true
  steps:
    - {op: put, key: stayed, value: a}
    - {op: put, key: stayed, value: b, faults: [pause]}

- name: a retry keeps its stamp, and follows the windows of the unanswered attempts
  mode: linearizable
  scripted: true
  steps:
    - {op: add, key: stamped, delta: 1, faults: [lose, lose, gateway], want: {count: 1}}
    - {op: add, key: stamped, delta: 10, faults: [lose, refuse, reject], want: {count: 11}}
    - {op: batch, ops: [{op: add, key: stamped, delta: 100}, {op: put, key: stamped/2, value: a}], faults: [lose, reject-first]}
    - {op: update, key: stamped, value: "0", faults: [pass, lose]}
    - {op: get, key: stamped, want: {value: "1110"}}

- name: an attempt that follows only attempts without effect is a first attempt
  mode: linearizable
  scripted: true
  steps:
    - {op: add, key: restamped, delta: 1, faults: [refuse, reject, is-first], want: {count: 1}}
    - {op: batch, ops: [{op: add, key: restamped, delta: 1}, {op: put, key: restamped/2, value: a}], faults: [refuse-first, is-first]}

- name: a write whose result is lost reports that it was applied, and is not retried
  mode: linearizable
  scripted: true
  steps:
    - {op: add, key: applied, delta: 1, faults: [applied], want: &applied {error: other, status: 409, applied: true, maybe_applied: true}}
    - {op: update, key: applied, value: a, faults: [pass, applied], want: *applied}
    - op: batch
      ops: [{op: add, key: applied, delta: 1}, {op: add, key: applied/2, delta: 1}]
      faults: [applied-first]
      want: {results: [*applied, {count: 1}]}
    - {op: add, key: applied/2, delta: 1, faults: [lose, forbid], want: {error: access, applied: false, maybe_applied: true}}
    - {op: get, key: applied, want: {absent: true}}

# Cancelling and closing

- name: cancelling a call or a stream ends its request
  mode: map
  scripted: true
  steps:
    - {op: get, key: cancelled, faults: [interrupt], meanwhile: {op: cancel}, want: {error: any}}
    - {op: wait_idle}
    - {op: watch, key: cancelled, handle: w, faults: [interrupt], meanwhile: {op: cancel, handle: w}, want: {error: any}}
    - {op: wait_idle}
    - {op: changes, handle: f, faults: [interrupt], meanwhile: {op: cancel, handle: f}, want: {error: any}}
    - {op: wait_idle}
    - {op: get, key: cancelled, want: {absent: true}}

- name: a cancelled acquisition leaves the lock free
  mode: linearizable
  scripted: true
  steps:
    - op: lock
      key: cancelled
      ttl_ms: 120000
      wait_ms: 20000
      faults: [pass, interrupt]
      meanwhile: {op: cancel}
      want: {error: any}
    - {op: wait_idle}
    - {op: get, key: cancelled, until: {absent: true}}

- name: closing a client ends its watches, and keeps a lock whose work is running
  mode: linearizable
  scripted: true
  steps:
    - {op: lock, key: closed, handle: lock, ttl_ms: 120000, wait_ms: 20000}
    - {op: watch, key: closed/w, wait_ms: 500, want: {absent: true}}
    - {op: watch, faults: [interrupt], meanwhile: {op: close}, want: {error: any}}
    - {op: wait_idle}
    - {op: lock, key: closed, handle: other, ttl_ms: 16000, wait_ms: 0, want: {error: locked}}

- name: a watch follows its endpoint to another cluster
  mode: lww
  scripted: true
  steps:
    - {op: put, key: followed, value: east, endpoints: [n1]}
    - {op: put, key: followed, value: west, endpoints: [n0]}
    - {op: watch, key: followed, endpoints: [n1], want: {value: east}}
    - {op: watch, endpoints: [n1], faults: [other-cluster...], want: {value: west}}

# Conditional edits. The edit "take" subtracts, with the min 0. "increment-between" has a delta, a min and a max.

- name: an edit compares as a filter does
  mode: linearizable
  steps:
    - {op: patch, key: compared, edits: [[set, [n], 3], [set, [tags], [new, red]], [set, [none], null]]}
    - op: patch
      key: compared
      edits:
        - [test-that, [n], ">=", 3]
        - [test-that, [tags], prefix, re]
        - [test-that, [none], "=", null]
        - [test-that, [gone], exists, false]
        - [increment, [n], -1]
    - {op: patch, key: compared, edits: [[test-that, [n], ">=", 3]], want: {error: condition-failed, condition: test}}

- name: an increment adds decimals exactly
  mode: linearizable
  steps:
    - {op: patch, key: decimal, edits: [[increment, [n], 0.1], [increment, [n], 0.2]], want: {value: '{"n":0.3}'}}
    - {op: patch, key: decimal, edits: [[increment-between, [n], -0.2, 0.15, 1]], want: {error: condition-failed, condition: min}}
    - op: patch
      key: decimal
      edits: &tiny [[increment-between, [n], {exact: "0.00000000000000000001"}, 0, {exact: "0.30000000000000000001"}]]
      want: {value: '{"n":0.30000000000000000001}'}
    - {op: batch, ops: [{op: patch, key: decimal, edits: *tiny}], want: {results: [{error: condition-failed, condition: max}]}}

- name: a map adds only integers
  mode: map
  steps:
    - {op: patch, key: whole, edits: [[increment, [n], {exact: "9007199254740993"}]], want: {value: '{"n":9007199254740993}'}}
    - {op: patch, key: whole, edits: [[increment, [n], 0.5]], want: {error: other, problem: /problems/value-does-not-fit}}

- name: an edit under conditions applies once, or names the condition that failed
  mode: linearizable
  steps:
    - {op: add, key: bounded, delta: 2, max: 2, conflicts: linearizable, want: {count: 2}}
    - {op: add, key: bounded, delta: 1, max: 2, want: {error: condition-failed, condition: max, maybe_applied: false}}
    - {op: add, key: bounded, delta: -3, min: 0, want: {error: condition-failed, condition: min}}
    - {op: patch, key: stock, merge: {left: 3}}
    - op: patch
      key: stock
      edits: &sale [[test-absent, [o1]], [take, [left], 2], [set, [o1], 2]]
      want: {value: '{"left":1,"o1":2}'}
    - {op: patch, key: stock, edits: *sale, want: {error: condition-failed, condition: test-absent, maybe_applied: false}}
    - {op: patch, key: stock, edits: [[set, [o2], 2], [take, [left], 2]], want: {error: condition-failed, condition: min}}
    - {op: patch, key: stock, edits: [[test, [o1], 3]], want: {error: condition-failed, condition: test}}
    - op: batch
      ops: [{op: patch, key: stock, edits: *sale}, {op: add, key: bounded, delta: -1}]
      want: {results: [{error: condition-failed, condition: test-absent}, {count: 1}]}
    - {op: get, key: stock, want: {value: '{"left":1,"o1":2}'}}

- name: an edit can require that its key exists
  mode: linearizable
  steps:
    - {op: patch, key: ended, merge: {n: 1}, if_match: "*", want: &unmet {error: condition-failed, maybe_applied: false}}
    - {op: patch_minimal, key: ended, merge: {n: 1}, if_match: "*", want: *unmet}
    - {op: add, key: ended, delta: 1, if_match: "*", want: *unmet}
    - {op: patch, key: ended, merge: {n: null}}
    - {op: get, key: ended, want: {absent: true}}
    - {op: put, key: ended, value: "1"}
    - {op: add, key: ended, delta: 1, if_match: "*", want: {count: 2}}

- name: a transaction changes all of its keys or none
  mode: linearizable
  steps:
    - {op: put, key: pay/ada, value: "100", as: put}
    - op: transact
      ops: [{op: add, key: pay/ada, delta: -30}, {op: add, key: pay/bob, delta: 30}, {op: put, key: !!binary cGF5L/8=, value: !!binary /w==}]
      want: {results: [{count: 70}, {count: 30}, {}]}
    - op: transact
      ops:
        - {op: put, key: pay/bob, value: "0", if_absent: true}
        - {op: add, key: pay/eve, delta: 1}
        - {op: check, key: pay/ada, if_match: $put.etag}
      want: {error: condition-failed, maybe_applied: false, failures: [0, 2]}
    - op: transact
      ops: [{op: get, key: pay/bob}, {op: get, key: pay/eve}, {op: get, key: !!binary cGF5L/8=}]
      want: {results: [{value: "30"}, {absent: true}, {value: !!binary /w==}]}

- name: a transaction counts once
  mode: linearizable
  scripted: true
  steps:
    - {op: transact, ops: &move [{op: add, key: once/a, delta: -1}, {op: add, key: once/b, delta: 1}], faults: [lose], want: {results: [{count: -1}, {count: 1}]}}
    - {op: transact, ops: *move, idempotency_key: move, want: {results: [{count: -2}, {count: 2}], repeated: false}}
    - {op: transact, ops: *move, idempotency_key: move, want: {results: [{count: -2}, {count: 2}], repeated: true}}

- name: the writes of a batch can have conditions
  mode: linearizable
  steps:
    - {op: put, key: guarded/a, value: "1", as: put}
    - op: batch
      ops:
        - {op: patch, key: guarded/b, merge: {n: 1}, if_match: "*"}
        - {op: add, key: guarded/b, delta: 1, if_match: "*"}
        - {op: put, key: guarded/b, value: a, if_match: "*"}
        - {op: delete, key: guarded/b, if_match: "*"}
        - {op: put, key: guarded/a, value: a, if_absent: true}
        - {op: add, key: guarded/a, delta: 1, if_match: $put.etag}
      want: {results: [*unmet, *unmet, *unmet, *unmet, *unmet, {count: 2}]}

- name: an initial TTL applies only to a new key
  mode: linearizable
  steps:
    - {op: add, key: window/add, delta: 1, initial_ttl_ms: 600000}
    - {op: patch, key: window/patch, merge: {n: 1}, initial_ttl_ms: 600000}
    - {op: patch_minimal, key: window/minimal, merge: {n: 1}, initial_ttl_ms: 600000}
    - {op: batch, ops: [{op: add, key: window/batch, delta: 1, initial_ttl_ms: 600000}]}
    - {op: get, key: window/add, want: {expires: ">1"}}
    - {op: get, key: window/patch, want: {expires: ">1"}}
    - {op: get, key: window/minimal, want: {expires: ">1"}}
    - {op: get, key: window/batch, want: {expires: ">1"}}
    - {op: put, key: window/old, value: "1"}
    - {op: add, key: window/old, delta: 1, initial_ttl_ms: 600000}
    - {op: batch, ops: [{op: add, key: window/old, delta: 1, initial_ttl_ms: 600000}]}
    - {op: get, key: window/old, want: {value: "3", expires: 0}}

- name: the retry of an edit has an age, even under the caller's idempotency key
  mode: linearizable
  scripted: true
  steps:
    - {op: add, key: aged, delta: 1}
    - {op: add, key: aged, delta: 1, idempotency_key: order-aged, faults: [lose, has-age], want: {count: 2}}

- name: other modes refuse a guard, and a handle refuses another mode
  mode: counter
  scripted: true
  steps:
    - {op: add, key: unbounded, delta: 1, max: 5, want: {error: other, status: 422, maybe_applied: false}}
    - {op: add, key: unbounded, delta: 1, conflicts: linearizable, want: {error: other, status: 400, maybe_applied: false}}
    - {op: add, key: unbounded, delta: 1, if_match: "*", want: {error: other, status: 400, maybe_applied: false}}
    - {op: add, key: unbounded, delta: 1, initial_ttl_ms: 1000, want: {error: other, status: 400, maybe_applied: false}}
    - {op: get, key: unbounded, want: {absent: true}}

# Proxies

- name: a rejection that has passed a proxy does not prove that a write had no effect
  mode: lww
  scripted: true
  steps:
    - {op: put, key: resent, value: a}
    - {op: put, key: resent, value: b, faults: [refuse-resent, forbid], want: {error: access, maybe_applied: true}}
    - {op: put, key: resent, value: b, faults: [reject-resent, forbid], want: {error: access, maybe_applied: true}}
    - {op: put, key: resent, value: b, faults: [quota-resent], want: {error: quota-exceeded, maybe_applied: true}}
    - {op: put, key: resent, value: b, faults: [reject, forbid], want: {error: access, maybe_applied: false}}

- name: metadata survives a proxy that drops unusual header names
  mode: lww
  scripted: true
  steps:
    - {op: put, key: meta, value: a, meta: &unusual {kind: a, user_id: 4&2=+é, a.b: c}, faults: [drop-headers...]}
    - {op: update, key: meta, value: b, faults: [drop-headers...]}
    - {op: get, key: meta, want: {value: ab, meta: *unusual}}

# Sharing requests. A case starts with a write and a read, from which the client learns the cluster's time and
# latency. The proxy checks the rules for what a shared request may contain in every case; see checkSharingLocked.

- name: shared calls have the results of single calls
  mode: siblings
  shared: true
  steps:
    - &learn-writes {op: put, key: learn, value: "{}"}
    - &learn-reads {op: get, key: learn}
    - {op: put, key: same/siblings, value: a}
    - {op: put, key: same/siblings, value: b, context: none}
    - {op: put, key: same/meta, value: !!binary AP/+gA==, content_type: image/png, meta: {author: Zoë}, as: put}
    - together:
        - {op: put, key: "same/é/#", value: "<\"#\">\n", ttl_ms: 600000, times: 8, want: {fence: "0"}}
        - {op: put, key: "same/binary/#", value: !!binary AP/+gA==, times: 8}
    - together:
        - {op: get, key: "same/é/#", times: 8, want: {value: "<\"#\">\n", expires: ">1", partial: false}}
        - {op: get, key: "same/binary/#", times: 8, want: {value: !!binary AP/+gA==, expires: 0}}
        - op: get
          key: same/meta
          context: $put.context
          times: 4
          want: {content_type: image/png, meta: {author: Zoë}, etag: $put.etag}
        - {op: get, key: same/siblings, times: 4, want: {error: siblings, siblings: [a, b]}}
        - {op: get, key: same/absent, times: 4, want: {absent: true}}
        - {op: get, key: same/absent, context: invalid, times: 4, want: {error: other, status: 400}}
    - together: [{op: update, key: "same/é/#", value: b, times: 8}]
    - together: [{op: delete, key: "same/binary/#", times: 8}]
    - {op: get, key: same/é/7, want: {value: "<\"7\">\nb", expires: ">1"}}
    - {op: keys, prefix: same/binary/, want: {keys: []}}

- name: only calls with equal options share a request
  mode: map
  shared: true
  steps:
    - *learn-writes
    - together:
        - {op: patch, key: "strict/#", merge: {n: 1}, strict: true, times: 8, want: {value: '{"n":1}'}}
        - {op: patch, key: "sloppy/#", merge: {n: 2}, times: 8, want: {value: '{"n":2}'}}
        - {op: patch_minimal, key: "minimal/#", merge: {n: 3}, times: 8, want: {absent: true}}

- name: a caller's idempotency key goes alone
  mode: counter
  shared: true
  steps:
    - {op: add, key: learn, delta: 1}
    - {alone: true, together: [{op: add, key: "own/#", delta: 1, idempotency_key: "order-#", times: 8}]}

- name: shared edits keep their guards
  mode: linearizable
  shared: true
  steps:
    - *learn-writes
    - together: [{op: patch, key: "kept/#", merge: {n: 1}, if_match: "*", times: 8, want: *unmet}]
    - together: [{op: add, key: "kept/#", delta: 1, initial_ttl_ms: 600000, times: 8}]
    - together: [{op: add, key: "permanent/#", delta: 1, times: 8}]
    - together: [{op: add, key: "permanent/#", delta: 1, if_match: "*", initial_ttl_ms: 600000, times: 8}]
    - *learn-reads
    - together:
        - {op: get, key: "kept/#", times: 8, want: {value: "1", expires: ">1"}}
        - {op: get, key: "permanent/#", times: 8, want: {value: "2", expires: 0}}

- name: other conditions, large values and lone calls go alone
  mode: linearizable
  shared: true
  steps:
    - *learn-writes
    - {alone: true, together: [{op: put, key: "condition/#", value: a, if_absent: true, times: 8}]}
    - {alone: true, together: [{op: put, key: "condition/#", value: a, if_match: '"1"', times: 8, want: *unmet}]}
    - {alone: true, together: [{op: put, key: "large/#", value: $large, times: 8}]}
    - {alone: true, together: [{op: put, key: lone, value: a}]}

- name: an option turns sharing off
  mode: lww
  shared: true
  steps:
    - {op: put, key: learn, value: a, sharing: false}
    - {alone: true, together: [{op: put, key: "off/#", value: a, sharing: false, times: 8}]}

- name: the writes of a lost shared request are retried alone, and count once
  mode: counter
  shared: true
  steps:
    - {op: add, key: learn, delta: 1}
    - {faults: [lose], together: [{op: add, key: lost, delta: 1, times: 12, want: {count: ">0"}}]}
    - {faults: [gateway], together: [{op: add, key: lost, delta: 1, times: 12}]}
    - {faults: [refuse], together: [{op: add, key: lost, delta: 1, times: 12}]}
    - {op: get, key: lost, want: {value: "36"}}

- name: a retry of a shared edit has the same ID
  mode: map
  shared: true
  steps:
    - *learn-writes
    - {faults: [lose], together: [{op: patch, key: lost, edits: [[increment, ["<é>"], 1]], times: 12}]}
    - {op: get, key: lost, want: {value: '{"<é>":12}'}}

- name: calls go alone if a proxy does not allow batches
  mode: lww
  shared: true
  steps:
    - *learn-writes
    - {faults: [not-found], together: [{op: put, key: "unshared/#", value: a, times: 8}]}
    - {alone: true, together: [{op: put, key: "unshared/#", value: b, times: 8}]}

- name: each shared call has its own error and deadline, and waits for no other key
  mode: lww
  shared: true
  steps:
    - {op: put, key: learn, value: a, timeout_ms: 8000}
    - together:
        - {op: put, key: "stalled/#", value: a, timeout_ms: 8000, times: 4, last: true}
        - {op: put, key: "healthy/#", value: a, timeout_ms: 8000, times: 8}
        - {op: put, key: "forbidden/#", value: a, timeout_ms: 8000, times: 4, want: {error: access, maybe_applied: false}}
        - op: put
          key: "no-quorum/#"
          value: a
          timeout_ms: 8000
          times: 4
          last: true
          want: {error: unavailable, maybe_applied: true}

- name: cancelling a shared call ends only its own wait
  mode: lww
  shared: true
  steps:
    - *learn-writes
    - *learn-reads
    - faults: [interleave]
      meanwhile: {op: cancel, handle: cancelled}
      together:
        - {op: get, key: "kept/#", times: 8, want: {absent: true}}
        - {op: get, key: stalled/cancelled, handle: cancelled, want: {error: any}}
    - {op: wait_idle}

- name: shared calls are hedged alone, also behind a buffering proxy
  mode: map
  shared: true
  hedged: true
  steps:
    - *learn-writes
    - *learn-reads
    - {faults: [buffer], together: [{op: patch, key: buffered, edits: [[increment, [n], 1]], times: 6}]}
    - {faults: [hang], together: [{op: get, key: buffered, times: 6, want: {value: '{"n":6}'}}]}
    - {op: wait_idle}

- name: a shared write that has lost to its hedge does not undo later writes
  mode: lww
  shared: true
  hedged: true
  steps:
    - *learn-writes
    - {faults: [hold], together: [{op: put, key: "late/#", value: a, times: 6}]}
    - {together: [{op: delete, key: "late/#", times: 6}]}
    - {op: release}
    - {op: keys, prefix: late/, want: {keys: []}}

- name: a shared linearizable write is not moved, and has its fence
  mode: linearizable
  shared: true
  steps:
    - *learn-writes
    - *learn-reads
    - {faults: [slow], together: [{op: put, key: "fenced/#", value: a, times: 8, want: {fence: ">0"}}]}
    - together: [{op: get, key: "fenced/#", times: 8, want: {value: a, fence: ">0"}}]
    - together: [{op: put, key: "fenced/#", value: b, context: none, times: 8, want: {error: condition-failed}}]

- name: shared linearizable writes keep their request's stamp, and have their own outcomes
  mode: linearizable
  shared: true
  steps:
    - *learn-writes
    - {faults: [lose], together: [{op: add, key: "stamped/shared/#", delta: 1, times: 24, want: {count: 1}}]}
    - together: [{op: add, key: "applied/shared/#", delta: 1, times: 8, want: *applied}]

- name: shared linearizable writes leave a frozen node
  mode: linearizable
  shared: true
  hedged: true
  steps:
    - {op: put, key: learn, value: a, endpoints: &three [n1, n2, n3]}
    - {faults: [freeze], together: [{op: put, key: "left/shared/#", value: a, endpoints: *three, times: 24}]}
