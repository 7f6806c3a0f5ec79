openapi: 3.1.0
info:
  title: Starling
  version: "1"
  summary: A leaderless, eventually consistent key-value store.
  description: |
    Any node can serve any request. Concurrent writes to a key are all kept, so a key may have
    several values at once, called *siblings*.

    **Buckets** can resolve concurrent writes in other ways, selected by the `conflicts`
    property: return the newest value (`lww`),
    the merge of all edits to a JSON object (`map`), or the sum of increments
    (`counter`). A `redis` bucket holds the keys of the Redis protocol. In a `linearizable`
    bucket, a key's owners agree on every read and write regardless of the requested
    consistency, and writes may be conditional.

    **Context.** Every response about a key includes an `X-Starling-Context` header, which
    identifies the versions that the client has seen. Send it with the next write to that key,
    and the write replaces exactly those versions. A write without a context replaces all
    current values, whether or not the client has seen them. A context is opaque, is valid only
    for its key, and must be sent unchanged.

    **Keys** are the rest of the path, percent-decoded once: `a/b` and `a%2Fb` are the key
    `a/b`, and `a%252Fb` is the key `a%2Fb`. The path is not cleaned, so `..` and `//` are part
    of a key. OpenAPI has no notation for a path parameter with slashes, so read `{key}` as the
    whole rest of the path.

    **JSON** that a node interprets must not contain invalid UTF-8, unpaired surrogates or
    duplicate names, and its field names are case-sensitive. In a batch, only the affected
    operation fails. Opaque values are stored unchanged, even if their content type is JSON.

    **Long URLs and headers** can pass a proxy in another form. With the query `parts=N`, the
    headers `Starling-Part-1` to `Starling-Part-N` hold the real query, optionally followed by `#`
    and the context. With `Starling-Envelope: true`, a response whose context and metadata are long
    has the status 200 and a body that starts with their header lines. Its `Starling-Envelope` has
    the real status and the length of those lines. `Starling-Large-Meta: true` lets an import write
    up to 8 KiB of metadata.

    **Errors** are problem documents (RFC 9457) with a stable `type`. Unknown, repeated or
    malformed query parameters are rejected, never ignored. Two errors come from the HTTP layer
    and are plain text: 400 for a request or URL that cannot be parsed, such as a malformed
    percent-escape, and 431 for a header with more than 128 KiB or 500 fields. An unknown path
    returns a 404 problem, and an unsupported method returns a 405 problem with `Allow`.
    `OPTIONS` on any path, or on `*`, returns 204 with `Allow`. Because some load balancers use it
    as a health check, `OPTIONS` on `/` and `*` returns a 503 problem whenever `/readyz` does.

    A node may **reject** a request before its body has been sent. It then reads and discards up
    to 64 MiB of the body for a few seconds, so that the response is not lost.

    **Access.** A node with `security: require` accepts only HTTPS and requires credentials.
    Each operation's `x-access` says who may call it: `anyone` needs no credentials, `seal` needs
    a sealed revocation in their place, `user` is
    any user, `bucket` is a user with any right in that bucket, and `link` is the other site of
    the bucket's link and never a user. The other values are rights,
    and the caller needs all that are listed. `admin` includes every right. Each operation in a
    batch or a transaction is checked separately. A listing includes only the keys that the caller may list and,
    with `values=true`, read. `X-Starling-Trace` requires `operate`. `OPTIONS` needs no
    credentials. If a node has not synchronized revocations with a majority of the members for
    15 seconds, it adds `X-Starling-Access-Age`, in seconds, to every response that depends on
    them.

    **Clusters.** Once a node has joined a cluster, every response has the cluster's ID in
    `X-Starling-Cluster`. Any request may have that header too. If it names another cluster, the
    request has no effect, and the response is a 421 problem of type `wrong-cluster`. A client
    that retries writes should send it, because a cluster does not recognize the retry of a write
    that another cluster has applied, even if the two are linked.

    **Nodes without a quorum.** While a node reaches too few members to accept any write at the
    default consistency, every response has `Starling-No-Quorum: true`. The node still serves reads,
    but it lacks the writes that other nodes have accepted since. A client should repeat such a read
    at another node, and use this node last until a response no longer has the header.

    **Browsers.** A page of another origin may call the API if the node's `cors_origins` setting
    lists that origin. Its preflights return 204, and every other response to it has
    `Access-Control-Allow-Origin` and exposes all headers. Such a page authenticates only with a
    token. While the setting is not empty, all responses have `Vary: Origin`.
  license:
    name: Apache-2.0
    identifier: Apache-2.0
servers:
  - url: /
security:
  - {}
  - token: []
  - password: []
  - session: []
  - certificate: []
tags:
  - name: keys
    description: Values and their siblings.
  - name: buckets
    description: Bucket properties.
  - name: cluster
    description: Members and placement.
  - name: access
    description: |
      Users, credentials, rights and gossip keys. These operations return 409 while security is
      disabled.
  - name: links
    description: Replication of buckets between two to five clusters; docs/design/links.md explains it.
  - name: backups
    description: Backups and restores; docs/operate/backup.md explains them.
  - name: operations
    description: Probes, metrics and this document.

paths:
  /:
    get:
      operationId: getConsole
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: Open the web console.
      description: |
        The console shows the cluster from this node's point of view, and the values of
        individual keys, using the API in this document. All of its assets are served by the
        node.
      responses:
        '200': {$ref: '#/components/responses/Console'}
        '304': {$ref: '#/components/responses/ConsoleUnchanged'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
    head:
      operationId: headConsole
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /console/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: The name of a file, or the path of a page such as `docs/runbooks/NodeDown.md`.
        schema: {type: string}
        example: console.css
    get:
      operationId: getConsoleFile
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: Get an asset of the web console.
      responses:
        '200': {$ref: '#/components/responses/Console'}
        '304': {$ref: '#/components/responses/ConsoleUnchanged'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchFile'}
        '500': {$ref: '#/components/responses/Internal'}
    head:
      operationId: headConsoleFile
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/buckets:
    parameters:
      - name: count
        in: query
        description: |
          Also lists every bucket that stores data, and adds `usage`. `estimate` extrapolates large
          buckets from a sample, and `exact` reads all their values. Either may take up to the
          node's `max_timeout`.
        schema: {type: string, enum: [estimate, exact]}
      - name: after
        in: query
        description: The `next` field of the previous page.
        schema: {type: string, maxLength: 64}
    get:
      operationId: listBuckets
      tags: [buckets]
      x-access: [user]
      summary: List buckets, optionally with their sizes.
      description: |
        Without `count`, the node lists the declared and dropped buckets without contacting
        other nodes. With `count`, it queries one owner of every partition. Only buckets in
        which the caller may `list` all keys are counted.
      responses:
        '200': {$ref: '#/components/responses/Buckets'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headBuckets
      tags: [buckets]
      x-access: [user]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/buckets/{bucket}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    get:
      operationId: getBucket
      tags: [buckets]
      x-access: [bucket]
      summary: Get a bucket's properties.
      description: A bucket that has never been declared has the default properties.
      parameters:
        - name: count
          in: query
          description: |
            Adds `usage`, like the parameter of `GET /v1/buckets`. The caller must be allowed to
            `list` all keys of the bucket.
          schema: {type: string, enum: [estimate, exact]}
      responses:
        '200': {$ref: '#/components/responses/BucketReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headBucket
      tags: [buckets]
      x-access: [bucket]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    put:
      operationId: putBucket
      tags: [buckets]
      x-access: [admin]
      summary: Declare a bucket or replace its properties.
      description: |
        Properties that are omitted or null are reset to their defaults. In a declared bucket,
        `conflicts` can change only from `siblings` to `lww`. Any other change returns 409, as does
        a first declaration whose mode would merge an expired value into a live one.

        When the response is sent, the change is durable
        on this node and in effect on every member that is not listed in `pending`. Those
        members receive it later. Only an empty bucket can become `linearizable`, and it cannot
        have `consistency`, `r`, `w` or `max_siblings`, or be `sloppy`. That change returns 503
        unless every member is reachable. Likewise, setting, changing or resetting
        `partition_delimiter` needs an empty bucket and every member.
      parameters:
        - name: confirm
          in: query
          description: The name of the bucket. Required to change the properties of a bucket that is declared or has keys, and if the body names no property. Without it, the request fails with 503 or 504 if no quorum can list the keys.
          schema: {type: string}
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BucketProperties'}
            example: {conflicts: lww, consistency: one, ttl: 24h}
      responses:
        '200': {$ref: '#/components/responses/BucketReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/ConflictsDiffer'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    patch:
      operationId: updateBucket
      tags: [buckets]
      x-access: [admin]
      summary: Change only the named properties of a bucket.
      description: |
        Like PUT, except that omitted properties keep their values. Null resets a property to its
        default. A bucket that was not declared is declared afterwards. If it refuses writes after
        a drop, the request must name `conflicts`.
      parameters:
        - name: confirm
          in: query
          description: The name of the bucket. Required to change the properties of a bucket that is declared or has keys, and if the body names no property. Without it, the request fails with 503 or 504 if no quorum can list the keys.
          schema: {type: string}
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BucketProperties'}
            example: {ttl: 48h, changes: null}
      responses:
        '200': {$ref: '#/components/responses/BucketReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/ConflictsDiffer'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    delete:
      operationId: dropBucket
      tags: [buckets]
      x-access: [admin]
      summary: Drop a bucket and all of its keys.
      description: |
        Once the response is sent, the bucket is empty and has the default properties. Its old keys
        are deleted in the background. If it was declared, writes fail with 422 `bucket-dropped` until
        it is declared or restored. That lasts for at least a week, unless the cluster reaches its
        limit of buckets.

        204 means that every member has confirmed the drop. 200 lists the members that have not,
        because they are down or unreachable. They receive the drop when they return (before
        serving requests, if they can reach any other member) and do not bring old keys back. A
        concurrent write either goes to the dropped bucket or counts as a later write. Contexts
        from before the drop cover nothing in the new bucket. A member that has not received the drop
        rejects contexts of the new bucket, with 412 for a read and 503 for a write.

        A drop requires a majority of the owners of every partition, and otherwise returns 503.
        If `maybe_applied` is false, the drop never takes effect. If it is true, writes to the
        bucket may be suspended until this node is reachable again or the drop is repeated.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/BucketDropped'}
        '204': {$ref: '#/components/responses/BucketGone'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/keys:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    get:
      operationId: listKeys
      tags: [keys]
      x-access: [list]
      summary: List a bucket's keys in byte order, in pages or as a stream.
      description: |
        Deleted and expired keys are not listed. For each partition, the listing reads as many
        owners as `consistency` or `r` requires. It therefore sees the same data as a read of
        each key at that consistency, except that it does not use fallback nodes to find keys.
        If too few owners are reachable, it returns 503, unless `partial` is true. A write that
        only fallbacks have accepted is listed once an owner has received it.

        If `prefix` includes the bucket's `partition_delimiter`, the listing is a range read. It
        contacts only the owners of one partition, and needs only their quorum. Any other listing
        queries all partitions for each page, so `scanKeys` reads a whole bucket much faster.

        The work done for each page is limited, so a page may have fewer keys than `limit`, or
        none, if many keys were deleted or fail `where`. Until `complete` is true, pass `next` as `after` to get
        the following page, or as `before` if `reverse` is true. A listing is not a snapshot: a key
        that is written or deleted during the listing may or may not appear.
        Every other key appears exactly once.

        With `Accept: application/x-ndjson`, the response is a stream with one object per line,
        in the same form as the elements of `keys`, up to the last key or to `limit`. `timeout`
        then applies to each page. A stream that fails ends with the line `{"error": …}`, which
        contains a problem document. It can be resumed from the last key received.
      parameters:
        - $ref: '#/components/parameters/listPrefix'
        - $ref: '#/components/parameters/listAfter'
        - $ref: '#/components/parameters/listBefore'
        - $ref: '#/components/parameters/listReverse'
        - $ref: '#/components/parameters/listLimit'
        - name: cursor
          in: query
          description: |
            The `cursor` field of the previous page, which only a listing with `partial` has. The
            prefix, the bounds and `reverse` must be those of the first request.
          schema: {type: string}
        - $ref: '#/components/parameters/listValues'
        - $ref: '#/components/parameters/listFields'
        - $ref: '#/components/parameters/listWhere'
        - $ref: '#/components/parameters/listPartial'
        - $ref: '#/components/parameters/typed'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
      responses:
        '200': {$ref: '#/components/responses/KeysReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/KeysNotAcceptable'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    delete:
      operationId: deleteKeys
      tags: [keys]
      x-access: [list, delete]
      summary: Delete the keys that start with a prefix.
      description: |
        The node scans the keys as `scanKeys` does, and deletes each key as a DELETE without a
        context does, in every conflict mode. The caller needs `list` and `delete` on the whole
        prefix. The deletion is not atomic, and a key that is written concurrently may survive.
        The node also deletes and counts a key that reads as absent, but still stores the value
        of a write that lost to a concurrent delete. If the prefix includes the bucket's
        `partition_delimiter`, the request needs only the owners of one partition.

        The node works until `timeout` is nearly over or a delete fails. Until `complete` is
        true, repeat the request with the new `cursor`. The cursor never passes a key whose
        delete failed. If a request cannot advance the cursor, it returns the error instead. It
        may still have deleted later keys. Repeating a request is always safe.

        The audit log records each request with the bucket and the count, but not the prefix.
      parameters:
        - name: prefix
          in: query
          required: true
          description: |
            Delete the keys with this prefix, which has 1 to 1280 bytes after percent-decoding.
            End it with your separator, because `user/42` also matches `user/420`.
          schema: {type: string, minLength: 1, maxLength: 1280}
          example: user/42/
        - name: confirm
          in: query
          description: Must repeat the bucket's name, unless this is a dry run.
          schema: {type: string}
        - name: dry_run
          in: query
          description: Count the keys and return ten of them, without deleting any.
          schema: {type: boolean, default: false}
        - name: after
          in: query
          description: Delete only the keys that sort after this whole key, which must start with `prefix`.
          schema: {type: string, minLength: 1, maxLength: 1280}
        - name: before
          in: query
          description: Delete only the keys that sort before this whole key, which must start with `prefix`.
          schema: {type: string, minLength: 1, maxLength: 1280}
        - $ref: '#/components/parameters/scanCursor'
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
      responses:
        '200': {$ref: '#/components/responses/DeletedKeysReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/buckets/{bucket}/scan:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    get:
      operationId: scanKeys
      tags: [keys]
      x-access: [list]
      summary: Read a bucket's keys in no particular order, optionally in parallel.
      description: |
        A scan walks the bucket partition by partition, and is the fastest way to read many keys.
        It has the quorum and the permissions of `listKeys`, and returns the same keys.

        Until `complete` is true, repeat the request with the new `cursor`, at any node. A page
        may have fewer keys than `limit`, or none. A key that exists throughout the scan appears
        exactly once, even while members change. A key that is written or deleted during the scan
        may or may not appear.

        To scan in parallel, give every worker the same `segments` and its own `segment`.
      parameters:
        - $ref: '#/components/parameters/listPrefix'
        - name: segments
          in: query
          description: |
            The number of parts into which the partitions are divided. If it exceeds the number
            of partitions, some segments are empty.
          schema: {type: integer, minimum: 1, maximum: 65536, default: 1}
        - name: segment
          in: query
          description: The part to scan, from 0 to `segments` minus 1. It is required if there are several.
          schema: {type: integer, minimum: 0, maximum: 65535, default: 0}
        - $ref: '#/components/parameters/scanCursor'
        - name: limit
          in: query
          description: The maximum number of keys in a page.
          schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}
        - $ref: '#/components/parameters/listValues'
        - $ref: '#/components/parameters/listFields'
        - $ref: '#/components/parameters/listWhere'
        - $ref: '#/components/parameters/listPartial'
        - $ref: '#/components/parameters/typed'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
      responses:
        '200': {$ref: '#/components/responses/ScanReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/indexes:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    get:
      operationId: getIndexes
      tags: [buckets]
      x-access: [list, read]
      summary: Show how far each member has built the indexes of a bucket.
      description: |
        The caller needs both rights on the whole bucket. A member that does not respond within
        two seconds is reported as `unreachable`. The property `indexes` adds and drops indexes.
      responses:
        '200': {$ref: '#/components/responses/IndexesReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headIndexes
      tags: [buckets]
      x-access: [list, read]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/buckets/{bucket}/indexes/{index}/query:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/indexParam'
    post:
      operationId: queryIndex
      tags: [keys]
      x-access: [list, read]
      summary: Find documents by their fields.
      description: |
        A query returns the matching documents in the order of the index's fields that `equal` does
        not fix, and then of their keys. It changes nothing, and is a POST only because its body
        can be too long for a URL. The caller needs both rights on the whole bucket.

        For each partition, the query reads the index of as many owners as `consistency` or `r`
        requires. It then reads each candidate at that consistency, without fallback nodes, and
        returns it only if it matches. With siblings, one of them must match and satisfy `where`,
        and all are returned. If too few owners are reachable, the response is 503, unless `partial`
        is true. While too few owners have built the index, it is 503 `index-not-ready`. If a node
        has over 256 keys whose entries exceed 10 MiB, it can be 413 `too-many-index-entries`.

        Until `complete` is true, repeat the request with the new `cursor`, at any node. The work
        done for each page is limited, so a page may have fewer keys than `limit`, or none. A
        document that matches and does not change appears exactly once, even while members change.
        A document that changes between two pages may appear twice, or not at all.

        A query is not linearizable in any bucket, so it cannot prove that a value is unique.
      parameters:
        - $ref: '#/components/parameters/typed'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Query'}
            example: {equal: [ada], reverse: true, limit: 10, fields: [/title]}
      responses:
        '200': {$ref: '#/components/responses/QueryReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoIndex'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/indexes/{index}/count:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/indexParam'
    post:
      operationId: countIndex
      tags: [keys]
      x-access: [list, read]
      summary: Count the documents that a query selects.
      description: |
        As many owners as `consistency` or `r` requires each count their own replica. The result is
        exact unless it is marked as `estimated`. That happens if the owners differ, above 100,000
        entries, and until an upgraded cluster has built the index again.
      parameters:
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/CountQuery'}
            example: {equal: [ada]}
      responses:
        '200': {$ref: '#/components/responses/IndexCountReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoIndex'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/keys/{key}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/key'
    get:
      operationId: getKey
      tags: [keys]
      x-access: [read]
      summary: Read the value of a key, or its siblings.
      description: |
        `Accept` applies only to siblings. The default is `application/json`, and
        `multipart/mixed` is used if the client lists it with at least the same weight. A single
        value is returned with its stored `Content-Type`, and with headers that prevent it from
        running in a browser. An expired value is treated as absent.

        If the bucket's `conflicts` mode merges values, the response is the merge of all
        concurrent values, and a counter is returned as a JSON number. Such a bucket has
        siblings only if values written before it was declared cannot be merged. With
        `conflicts=lww`, the response is the newest value.

        With `conflicts=map`, the response is a JSON object, and never 300. If `Accept` lists
        `application/vnd.starling.map+json`, the response is the map's typed form, which
        also names the sets and counters. A put with that content type recreates them.

        With `wait`, the node holds the request until the key changes, is deleted or expires.
      parameters:
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/sessionContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/Value'}
        '300': {$ref: '#/components/responses/SiblingsReply'}
        '304': {$ref: '#/components/responses/KeyNotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/KeyNotFound'}
        '406': {$ref: '#/components/responses/NotAcceptable'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headKey
      tags: [keys]
      x-access: [read]
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/wait'
        - $ref: '#/components/parameters/sessionContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    put:
      operationId: putKey
      tags: [keys]
      x-access: [write]
      summary: Write a value.
      description: |
        Without `X-Starling-Context`, the value replaces the current values. With a context, it
        replaces the versions that the context covers and becomes a sibling of any others. With
        `conflicts=lww`, the new value wins.
        `Content-Type` (at most 256 bytes, default `application/octet-stream`)
        and `X-Starling-Meta-*` headers (at most 32, names of 1 to 64 bytes, 2 KiB in total,
        UTF-8; names are stored in lower case) are stored and returned with the value. A map
        is always returned as `application/json`. `patchKey` describes the puts of maps.

        With `conflicts=linearizable`, a context is a condition that the key has not changed,
        and `If-Match` and `If-None-Match` are supported. Other buckets reject these two
        headers. `If-Unmodified-Since`, `Content-Range` and `Content-Encoding` are not supported
        and are always rejected.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/expiresAt'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/writeContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
        - $ref: '#/components/parameters/prefer'
        - name: Starling-Meta
          in: header
          description: |
            Further metadata, in the form of a query string. Use it for names with an underscore or
            a dot, because proxies such as nginx drop such headers. A read returns these entries as
            `X-Starling-Meta-*` headers too.
          schema: {type: string}
          example: user_id=42&app.version=7
      requestBody:
        description: |
          The value, which may be any bytes or empty, up to the node's limit (1 MiB by default).
          It may be sent with a Content-Length or chunked. A value that is known to be too large
          is rejected before the body is read.
        required: false
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
          '*/*':
            schema: {type: string, format: binary}
      responses:
        '200': {$ref: '#/components/responses/ReceiptReply'}
        '204': {$ref: '#/components/responses/Written'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}
    delete:
      operationId: deleteKey
      tags: [keys]
      x-access: [delete]
      summary: Delete a key's values.
      description: |
        With a context, the delete removes the versions that the context covers. Without a
        context, it first reads the key at the same consistency and deletes the versions that it
        finds. `r` and `pr` are allowed only in that case, and `consistency=any` reads one
        replica. If a delete is concurrent with a write, the written value survives. In a map or
        counter, only the concurrent edit survives; `patchKey` describes such deletes. With
        `conflicts=lww` or `redis`, the later of the two wins instead, even if the delete found
        nothing. Deleting an absent key succeeds. A deleted counter restarts at 0.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/writeContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
      responses:
        '204': {$ref: '#/components/responses/Deleted'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}
    patch:
      operationId: patchKey
      tags: [keys]
      x-access: [read, write]
      summary: Edit some fields of a map or of a linearizable key.
      description: |
        Requires a bucket with `conflicts=map` or `linearizable`; others return 422. A map is a JSON object
        whose fields are plain values, sets, counters or objects. A patch creates the key and any
        missing parents, is applied atomically, and by default returns the new map. A patch that
        only removes fields does not create the key.

        **In a linearizable bucket,** the operations edit a plain JSON value of up to 1 MiB, whose
        arrays serve as sets, and the patch may have conditions: `test`, `test-absent`, and the
        `min` and `max` of an increment. They see the effects of the operations before them. If one
        is not met, nothing changes, and the 412 names it in `condition`. A context, `If-Match` and
        `If-None-Match` are conditions too, and `If-Match: *` keeps the patch from creating the key.
        A retry is recognized for at least the key's last 64 writes. It gets 409 `result-lost` if a
        later write has replaced its result, unless the patch is minimal. The rest of this
        description, except for expiry, concerns maps.

        **Concurrency.** A patch, put or delete of a map removes what it has seen, and nothing
        else. With a context, it has seen what the read that returned the context saw. Without
        one, it has seen what its own read finds. Concurrent edits of different fields therefore
        both survive, and an addition wins over a concurrent removal. Of concurrent values or
        types for one field, the latest is shown. Numbers are compared by value.

        **Removals.** Removing, deleting or setting a counter takes away only the increments that
        the write has seen. If those have since been folded into one sum with later increments,
        a write with a context gets 412 `map-changed`. Subtract the amount that was read instead.
        A removal also gets 412 if it has seen only the discarded duplicate of a retried edit.
        A put, delete or removal without a context gets 503 `unreachable` if owners are down and
        it reaches no copy of the data that it must remove.

        **Types.** A new array or number is a plain value until the first set operation or
        increment converts it. Writing an array to a set changes its members, and writing an
        integer to a counter restarts it at that number. A put replaces the document by the same
        rules and leaves equal values alone, so writing back what was read changes nothing.

        **Puts with a context.** Such a put applies only the differences between its document and
        the document that came with the context, so it undoes nothing that others have changed or
        removed since. In a map of more than 256 fields and array elements (a counter counts as
        two), the put gets 412 instead if both its client and another have changed what it read.

        **Retries.** A patch, put or delete with an `Idempotency-Key` counts once, provided that
        the retry ends within 30 minutes of the start of the first request. On a busy key, a
        duplicate that arrives late from a frozen or separated node may count until the owners
        have settled it, which needs no further request. A different request with the same
        idempotency key gets 422. Without an `Idempotency-Key`, a write is attempted once.

        **Quorums** are sloppy by default, so any W nodes accept a patch. While owners are down,
        the returned map may be stale or partial.

        **Expiry.** If the request has a `ttl`, the whole map expires after that time. Otherwise
        a patch keeps an expiry that a client has set, and a linearizable key that has no expiry
        gets none. Any other key gets the bucket's TTL, or no expiry if the bucket has no TTL.

        **Limits.** A map has at most 10,000 fields and set members, 100,000 JSON values, 1 MiB of
        JSON (or the bucket's `max_value_bytes`), and 32 levels. A path has at most 1,024 bytes,
        and the paths of all sets and counters at most 1 MiB. If concurrent writes exceed a limit
        together, the map accepts only writes that do not make it larger.
      parameters:
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/initialTTL'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/writeContext'
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
        - $ref: '#/components/parameters/preferMinimal'
      requestBody:
        required: true
        description: A JSON object is a JSON Merge Patch (RFC 7396), and a JSON array is a list of operations.
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Patch'}
            example: [{op: add-to-set, path: /tags, value: new}, {op: increment, path: /visits, delta: 1}]
          application/merge-patch+json:
            schema: {$ref: '#/components/schemas/MergePatch'}
            example: {city: Berlin, fax: null}
      responses:
        '200': {$ref: '#/components/responses/Patched'}
        '204': {$ref: '#/components/responses/PatchedMinimal'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '411': {$ref: '#/components/responses/LengthRequired'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '415': {$ref: '#/components/responses/PatchType'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/buckets/{bucket}/keys/{key}/add:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/key'
    post:
      operationId: addKey
      tags: [keys]
      x-access: [read, write]
      summary: Add to a counter.
      description: |
        In a bucket with `conflicts=linearizable`, this is a patch that increments the whole value,
        which must be a JSON integer. The result is exact, and `min` and `max` can refuse the step.
        Conditional headers and the expiry are treated as in such a patch.

        Any other bucket must have `conflicts=counter`, or it returns 422. A new counter
        starts at 0. An increment takes no context. Quorums are sloppy by default, so any W nodes
        accept an increment. While owners are down, the returned count may be stale or partial.

        If a request with an `Idempotency-Key` gets no response, or an error with
        `maybe_applied`, it can be retried with the same idempotency key, `delta` and `ttl`. It
        is counted once, provided that the retry ends within 30 minutes of the start of the
        first request. A later retry may be counted again. `timeout` is limited to 10 s. On a
        busy counter, a duplicate that arrives late from a frozen or separated node may count
        until the owners have settled it, which needs no further request.

        Without an `Idempotency-Key`, the increment is attempted once and is not recorded for
        deduplication. The request cannot safely be retried if `maybe_applied` is true.

        If the request or the bucket has a `ttl`, the whole counter expires with its latest
        increment. An increment without a `ttl` keeps an expiry that a client has set, even if the
        bucket has a TTL.
      parameters:
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/addTimeout'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/initialTTL'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
      requestBody:
        required: true
        description: At most 1024 bytes.
        content:
          application/json:
            schema:
              type: object
              required: [delta]
              additionalProperties: false
              properties:
                delta: {type: integer, format: int64, description: The amount to add. It may be negative.}
                min: {type: integer, format: int64, description: 'In a linearizable bucket: a negative `delta` fails with 412 if the result would be lower.'}
                max: {type: integer, format: int64, description: 'In a linearizable bucket: a positive `delta` fails with 412 if the result would be higher.'}
            example: {delta: 1}
      responses:
        '200': {$ref: '#/components/responses/Counted'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/buckets/{bucket}/batch:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: batch
      tags: [keys]
      x-access: [bucket]
      summary: Read and write many keys of a bucket.
      description: |
        A batch has at most 1000 operations. Its body is limited to 8 MiB or eight times the
        maximum value size, whichever is larger. A batch is **not atomic**: each operation
        behaves like the equivalent single-key request, and some may succeed while others fail.
        Operations run concurrently and in no particular order, so two puts to the same key are
        concurrent writes. The response is 200 regardless of their outcomes, and each result has
        the `status` that the single request would have returned. An invalid operation gets its
        own 400. If the body cannot be parsed, the whole batch fails with 400 and nothing is
        executed.

        The query parameters are the same as for single requests and apply to every operation:
        `w` and `pw` to writes, `r` and `pr` to reads. Contexts, conditions and idempotency keys are
        set per operation. If the batch has increments, `timeout` is limited to 10s.

        One batch reads at most about 16 MiB. That includes the documents that its patches return.
        Further gets and patches are not executed. They fail with 413,
        `batch-answer-too-large`, and can be repeated in another batch.

        With `Accept: application/x-ndjson`, a batch of up to 64 operations is streamed, so that no
        operation waits for another. The response has one line for each operation, in the order in
        which they finish. A line is a result with the operation's position in `index`. An operation
        that the node lacks the memory to start at once fails with `batch-answer-too-large`.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/typed'
        - $ref: '#/components/parameters/preferMinimal'
        - name: write_back
          in: query
          description: |
            Make the result of each get as durable as a write that was acknowledged at this
            consistency level. `w`, `pw` and `sloppy` apply as they do to a write. The node sends
            the result to the replicas that lack it, and the get fails if too few store it. The
            key's version and expiry do not change, but the get requires write permission.
            A linearizable bucket ignores the level, as it does for writes.

            Use this if you skip writes to keys that already have the right value. A failed write
            may have left that value on only one replica.
          schema: {type: string, enum: [one, two, three, quorum, all, any]}
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyAge'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Batch'}
            example:
              operations:
                - {op: put, key: user/42, value: '{"name":"Ada"}', content_type: application/json, idempotency_key: row-1}
                - {op: get, key: user/43}
                - {op: delete, key: user/44}
      responses:
        '200': {$ref: '#/components/responses/BatchResultsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/transaction:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: transact
      tags: [keys]
      x-access: [bucket]
      summary: Change or read several keys at one instant.
      description: |
        A transaction has at most 100 operations on distinct keys, and its body has the limit of a
        batch. All keys must be in linearizable buckets. An operation is in the bucket of the path,
        unless it has a `bucket`. Either all operations take effect, at one instant, or none does.
        Transactions on the same keys wait for each other until their `timeout`.

        A `check` has the conditions of a write, or a `patch` with only tests, and changes nothing.
        A transaction that writes may have checks, but no gets. One that has only gets and checks
        reads its keys at one instant, and at most about 16 MiB.

        If conditions do not hold, the response is 412, and `failures` lists each operation that has
        failed. If an operation fails for another reason, the response has the status of that
        failure. The caller needs the rights of every operation, and a check needs `read`.

        The `Idempotency-Key` covers the whole transaction. A repetition changes nothing, and gets
        the first results with `repeated`. Other operations under the same key get a 422.
      parameters:
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/traceParam'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/preferMinimal'
        - $ref: '#/components/parameters/attempt'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Transaction'}
            example:
              operations:
                - {op: add, key: stock/lamp, delta: -1, min: 0}
                - {op: put, key: order/1001, value: '{"item":"lamp"}', content_type: application/json, if_none_match: '*'}
                - {op: check, bucket: users, key: ada, if_match: '*'}
      responses:
        '200': {$ref: '#/components/responses/TransactionResultsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '422': {$ref: '#/components/responses/Unfit'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/buckets/{bucket}/changes:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/conflicts'
      - name: prefix
        in: query
        description: |
          Follow only keys with this prefix. At most 1280 bytes after percent-decoding. A cursor
          is valid only with the prefix of the stream that it came from.
        schema: {type: string, maxLength: 1280}
        example: user/
      - name: since
        in: query
        description: |
          The cursor of a checkpoint, or `now` to skip the past. If it is omitted or empty, the
          stream starts with a snapshot of the existing keys.
        schema: {type: string}
        example: now
      - name: Last-Event-ID
        in: header
        description: A cursor, which overrides `since`. An `EventSource` sends it when it reconnects.
        schema: {type: string}
      - $ref: '#/components/parameters/typed'
      - $ref: '#/components/parameters/traceParam'
    get:
      operationId: followChanges
      tags: [keys]
      x-access: [list, read]
      summary: Follow the changes of a bucket as a stream of events.
      description: |
        The bucket must have the property `changes`. Every key that changes after the cursor is
        delivered at least once, with its current state or as deleted, and a key never goes back
        to an older state. If the cluster cannot keep that promise, the response is 410, and the
        reader must start over without a cursor. Changes of one key in quick succession may be
        combined, and different keys arrive in no particular order.

        The response is newline-delimited JSON, with one `FeedEvent` per line. With
        `Accept: text/event-stream`, each `FeedEvent` is the data of an unnamed server-sent
        event, and a checkpoint has its cursor as the `id`. Ignore events of unknown types, and a
        last line that is incomplete.

        A checkpoint follows each group of changes, and at least every 5 seconds. Its cursor covers
        all events before it, and any node can resume from it. The stream has no regular end.
        When the node ends it, the last event is an `error` with a problem document, such as 410,
        401 or 403 after a revocation, or 503 from a node that is stopping or cut off. The node
        disconnects a client that has not accepted data for 30 seconds.

        The caller needs `list` and `read` on the whole prefix for as long as the stream lasts.
        docs/build/changes.md has examples.
      responses:
        '200': {$ref: '#/components/responses/Changes'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/ChangesNotAcceptable'}
        '409': {$ref: '#/components/responses/NoChangeFeed'}
        '410': {$ref: '#/components/responses/CursorExpired'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    post:
      operationId: followChangesWithLongCursor
      tags: [keys]
      x-access: [list, read]
      summary: The same stream as a GET, for a cursor that is too long for a URL.
      description: The cursor is in the body, which is limited to 128 KiB. The request changes nothing.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                since: {type: string, description: Replaces the query parameter. The two cannot be used together.}
            example: {since: now}
      responses:
        '200': {$ref: '#/components/responses/Changes'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/ChangesNotAcceptable'}
        '409': {$ref: '#/components/responses/NoChangeFeed'}
        '410': {$ref: '#/components/responses/CursorExpired'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/ring:
    get:
      operationId: getRing
      tags: [cluster]
      x-access: [user]
      summary: Get the placement of every partition.
      description: |
        Returns everything that a client needs to send a request directly to an owner of its
        key. A key's partition is the top log2(`partitions`) bits of the XXH64 hash (seed 0) of
        the bucket name, a zero byte and the key. If `buckets` lists the bucket, hash its
        `stored_name` instead of its name, and only the bytes of the key before the first
        occurrence of its `partition_delimiter`, if any. A prefix that includes the delimiter is
        placed like a key. This is optional: any node can serve any request, at the cost of one
        extra hop.
      parameters:
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/RingReply'}
        '304': {$ref: '#/components/responses/RingNotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headRing
      tags: [cluster]
      x-access: [user]
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/ring/{bucket}/{key}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/key'
    get:
      operationId: getKeyRing
      tags: [cluster]
      x-access: [user]
      summary: Get the nodes that store a key, whether or not the key exists.
      responses:
        '200': {$ref: '#/components/responses/KeyRingReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headKeyRing
      tags: [cluster]
      x-access: [user]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/cluster:
    get:
      operationId: getCluster
      tags: [cluster]
      x-access: [operate]
      summary: List the cluster's members, as seen by this node.
      description: |
        A node that has not joined yet returns an empty `cluster_id`. Each member is polled for
        its status and has a fraction of a second to respond.
      responses:
        '200': {$ref: '#/components/responses/ClusterReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headCluster
      tags: [cluster]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/cluster/plan:
    get:
      operationId: planChange
      tags: [cluster]
      x-access: [operate]
      summary: Preview the data movement and fault tolerance of a membership change.
      description: |
        This request changes nothing. All parameters together form one change, and each may be
        repeated. Without parameters, the response shows the data that earlier changes still
        have to move. A member is identified by name or ID. Use the ID if the name contains a
        colon and is followed by another part. An impossible change returns 409 with the reason.
      parameters:
        - $ref: '#/components/parameters/planLeave'
        - $ref: '#/components/parameters/planRemove'
        - $ref: '#/components/parameters/planJoin'
        - $ref: '#/components/parameters/planReplace'
        - $ref: '#/components/parameters/planWeight'
        - $ref: '#/components/parameters/planZone'
      responses:
        '200': {$ref: '#/components/responses/PlanReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headPlan
      tags: [cluster]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/planLeave'
        - $ref: '#/components/parameters/planRemove'
        - $ref: '#/components/parameters/planJoin'
        - $ref: '#/components/parameters/planReplace'
        - $ref: '#/components/parameters/planWeight'
        - $ref: '#/components/parameters/planZone'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/cluster/safe-to-stop:
    get:
      operationId: getSafety
      tags: [cluster]
      x-access: [operate]
      summary: Check whether members can be stopped together without affecting clients.
      parameters:
        - $ref: '#/components/parameters/stopNode'
        - $ref: '#/components/parameters/stopZone'
      responses:
        '200': {$ref: '#/components/responses/SafetyReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headSafety
      tags: [cluster]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/stopNode'
        - $ref: '#/components/parameters/stopZone'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/cluster/leave:
    post:
      operationId: leaveCluster
      tags: [cluster]
      x-access: [admin]
      summary: Make a member transfer its data and leave the cluster.
      description: |
        The response is sent once the member is marked as leaving. Its data is then transferred,
        after which the member is removed and its process exits. The request has no effect if
        the member is already leaving or removed. Unless `force` is set, it is rejected if the data
        would not fit on the disks of the remaining members.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                node: {type: string, minLength: 1, description: 'The member''s name or ID. The default is the node that receives the request, so always set it if the request may be retried on another node.'}
                force: {type: boolean, default: false, description: Leave even if the data would not fit.}
            example: {node: n3}
      responses:
        '202': {$ref: '#/components/responses/ChangedReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/cluster/remove:
    post:
      operationId: removeMember
      tags: [cluster]
      x-access: [admin]
      summary: Permanently remove dead members.
      description: |
        The member's store can never rejoin the cluster. Its partitions are copied from the
        remaining replicas to their new owners. Unless `force` is set, the request is rejected
        if a partition would be left without an in-sync replica, or the data would not fit on the
        remaining disks. It has no effect on a member that is already removed. Set either `node` or
        `nodes`.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                node: {type: string, minLength: 1, description: The name or ID of the member.}
                nodes: {type: array, minItems: 1, items: {type: string, minLength: 1}, description: The names or IDs of members to remove as one change. Either all are removed or none.}
                force: {type: boolean, default: false, description: Remove the members even if data would be lost or would not fit.}
            example: {node: n4}
      responses:
        '202': {$ref: '#/components/responses/ChangedReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/cluster/replace:
    post:
      operationId: replaceMember
      tags: [cluster]
      x-access: [admin]
      summary: Replace a dead member with another member.
      description: |
        The replacement, which must already have joined, takes over the dead member's
        partitions. No other partitions move. The request is rejected in the same cases as a
        removal, and if only the dead member has a zone. Repeating it has no effect.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [node, by]
              additionalProperties: false
              properties:
                node: {type: string, minLength: 1, description: The name or ID of the dead member.}
                by: {type: string, minLength: 1, description: The name or ID of the replacement.}
                force: {type: boolean, default: false, description: Replace the member even if data would be lost or would not fit.}
            example: {node: n4, by: n6}
      responses:
        '202': {$ref: '#/components/responses/ChangedReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/cluster/accept-loss:
    post:
      operationId: acceptLoss
      tags: [cluster]
      x-access: [admin]
      summary: Resume serving keys that may have lost writes.
      description: |
        If a partition loses two owners at once, its keys in linearizable buckets return
        `in-doubt`. If a majority of its owners, or its only owner, lose their write-ahead logs,
        its keys in all buckets do. So does a key that disk damage has destroyed on all its owners.
        This request makes such keys available again with the remaining data, which may be out
        of date. Later writes get higher versions than any lost write. The request has no effect
        if nothing is in doubt.
      responses:
        '200': {$ref: '#/components/responses/AcceptedLoss'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/cluster/relay:
    post:
      operationId: relay
      tags: [operations]
      x-access: [operate]
      summary: Send a request to another member through this node.
      description: |
        Use this if you can reach only one node, as with a published port or a load balancer.
        The member executes the request with your permissions, and this node returns its status,
        content type and body, which may have up to 16 MiB. The request is written to this node's
        audit log. If the member does not respond, the problem is `unreachable`.

        These requests can be relayed: `GET` of `/v1/node`, `/v1/node/peers`, `/readyz`, `/metrics`,
        `/v1/health`, `/v1/history`, `/v1/events`, `/v1/cluster`, `/v1/ring`, `/v1/buckets`,
        `/v1/repair`, `/v1/scrub`, `/v1/hints` and `/debug/pprof/{profile}`; `POST /v1/hints/replay`;
        `GET` and `POST /v1/compaction`; and `GET`, `PUT` and `DELETE /v1/node/pace`.
      parameters:
        - {name: node, in: query, required: true, description: The member's name or ID., schema: {type: string}, example: n3}
        - {name: path, in: query, required: true, description: 'The path of the request, with its query if it has one.', schema: {type: string}, example: /v1/node}
        - {name: method, in: query, description: The method of the request., schema: {type: string, enum: [GET, PUT, POST, DELETE], default: GET}}
      requestBody:
        description: The body of the request, if it has one.
        content:
          application/json:
            schema: {type: object}
      responses:
        '200': {$ref: '#/components/responses/Relayed'}
        '202': {$ref: '#/components/responses/Relayed'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/Relayed'}
        '409': {$ref: '#/components/responses/Relayed'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/explain/{bucket}/{key}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - $ref: '#/components/parameters/key'
    get:
      operationId: explainKey
      tags: [cluster]
      x-access: [list]
      summary: Show the version of a key on every replica and fallback, and whether they agree.
      description: |
        Queries every owner, pending, outgoing and fallback node of the key. Nodes that do not
        respond are listed with an error. Values are not included.
      responses:
        '200': {$ref: '#/components/responses/ExplanationReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    head:
      operationId: headExplanation
      tags: [cluster]
      x-access: [list]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/node:
    get:
      operationId: getHost
      tags: [operations]
      x-access: [operate]
      summary: Get this node's build information, settings and clock.
      responses:
        '200': {$ref: '#/components/responses/HostReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headHost
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/node/peers:
    get:
      operationId: getReach
      tags: [operations]
      x-access: [operate]
      summary: Test this node's connectivity to every other member.
      description: Each member is probed with a failure detector packet (UDP) and with an RPC.
      responses:
        '200': {$ref: '#/components/responses/ReachReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headReach
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/node/pace:
    get:
      operationId: getTransferLimit
      tags: [operations]
      x-access: [operate]
      summary: Get this node's rate limit for partition transfers.
      responses:
        '200': {$ref: '#/components/responses/TransferLimitReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headTransferLimit
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    put:
      operationId: putTransferLimit
      tags: [operations]
      x-access: [operate]
      summary: Temporarily change this node's transfer rate limit, or pause transfers.
      description: |
        Use this when clients need the node's full capacity. The override ends when it expires
        or the process exits, and `transfer_bytes_per_second` then applies again. Pausing
        transfers delays recovery but loses no data. Each PUT replaces the previous override.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [bytes_per_second]
              additionalProperties: false
              properties:
                bytes_per_second:
                  description: At least 65536, or 0 to pause transfers.
                  type: integer
                  format: int64
                  minimum: 0
                  maximum: 68719476736
                  not: {minimum: 1, maximum: 65535}
                seconds: {type: integer, minimum: 1, maximum: 86400, default: 3600, description: How long the override lasts.}
            example: {bytes_per_second: 0, seconds: 7200}
      responses:
        '200': {$ref: '#/components/responses/TransferLimitReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    delete:
      operationId: resetTransferLimit
      tags: [operations]
      x-access: [operate]
      summary: Restore this node's configured transfer rate limit.
      description: Has no effect if there is no override.
      responses:
        '200': {$ref: '#/components/responses/TransferLimitReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /debug/pprof/{profile}:
    get:
      operationId: getProfile
      tags: [operations]
      x-access: [operate]
      summary: Get a pprof profile of this process.
      description: |
        `profile` samples the CPU and responds when sampling ends. Only one CPU profile can run
        at a time. The other profiles are returned immediately. If profiles_enabled is false,
        the response is 503.
      parameters:
        - name: profile
          in: path
          required: true
          description: '`profile` (of the CPU), `heap`, `allocs`, `goroutine`, `goroutineleak`, `mutex`, `block` or `threadcreate`.'
          schema: {type: string}
        - name: seconds
          in: query
          description: How long the CPU is sampled, for `profile`.
          schema: {type: integer, minimum: 1, maximum: 30, default: 10}
        - name: debug
          in: query
          description: |
            1 or 2 selects a text format, with different levels of detail. Does not apply to
            `profile`.
          schema: {type: integer, minimum: 0, maximum: 2, default: 0}
      responses:
        '200': {$ref: '#/components/responses/Profile'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoRoute'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headProfile
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      parameters:
        - name: profile
          in: path
          required: true
          description: '`profile` (of the CPU), `heap`, `allocs`, `goroutine`, `goroutineleak`, `mutex`, `block` or `threadcreate`.'
          schema: {type: string}
        - name: seconds
          in: query
          description: How long the CPU is sampled, for `profile`.
          schema: {type: integer, minimum: 1, maximum: 30, default: 10}
        - name: debug
          in: query
          description: |
            1 or 2 selects a text format, with different levels of detail. Does not apply to
            `profile`.
          schema: {type: integer, minimum: 0, maximum: 2, default: 0}
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/health:
    get:
      operationId: getHealth
      tags: [operations]
      x-access: [operate]
      summary: Get the cluster's current problems, with their start times and remedies.
      description: |
        The node collects a report from every member and evaluates them. This normally takes
        milliseconds, or a few seconds if a member has just stopped responding. The status is
        200 even if the cluster is unhealthy, so load balancers should use /readyz.
      responses:
        '200': {$ref: '#/components/responses/HealthReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headHealth
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/history:
    get:
      operationId: getHistory
      tags: [operations]
      x-access: [operate]
      summary: Get the last hour of client traffic, for the cluster and for each node.
      description: |
        Every node keeps the history of all members in memory. A starting node copies it from
        another member.
      responses:
        '200': {$ref: '#/components/responses/HistoryReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headHistory
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/events:
    get:
      operationId: getEvents
      tags: [operations]
      x-access: [operate]
      summary: List recent events, newest first.
      description: |
        Every node keeps the latest 125 events of each kind in memory, and a starting node
        copies them from another member. This is not an audit log: a partitioned node misses
        events, and all events are lost if all nodes are down at once.
      responses:
        '200': {$ref: '#/components/responses/EventsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headEvents
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/top:
    get:
      operationId: getTop
      tags: [operations]
      x-access: [operate]
      summary: List the busiest buckets, users, keys and partition keys of the last minute.
      description: |
        The node waits up to 1.5 seconds for the other members. With more than 64 names of one kind,
        the figures of a row may be too low, but a key with 5% of the requests is always found.
        A request for a bucket or key on which its user has no rights counts only for that user.
      parameters:
        - name: limit
          in: query
          description: The maximum number of rows in each list.
          schema: {type: integer, minimum: 1, maximum: 64, default: 10}
      responses:
        '200': {$ref: '#/components/responses/TopReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headTop
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/hints:
    get:
      operationId: getHints
      tags: [operations]
      x-access: [operate]
      summary: List the hints that this node stores for other nodes.
      responses:
        '200': {$ref: '#/components/responses/HintsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headHints
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/trace/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: Chosen by the caller. Using a name again replaces its trace.
        schema: {$ref: '#/components/schemas/TraceName'}
        example: next
    put:
      operationId: catchTrace
      tags: [operations]
      x-access: [operate]
      summary: Trace the next request that this node receives within a minute.
      parameters:
        - name: op
          in: query
          description: The kind of request to wait for; any by default.
          schema: {type: string, enum: [get, head, put, delete, add, patch, batch, transaction, list, scan, delete_prefix, changes, query, count]}
          example: put
      responses:
        '204': {description: The node is waiting for a request.}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    get:
      operationId: getTrace
      tags: [operations]
      x-access: [operate]
      summary: Get the trace of a request, which may still be running.
      description: |
        A request is traced if it follows a PUT to this path, or if it is sent to this node with
        the name in `X-Starling-Trace`. A node keeps its last 32 traces. Traces contain no keys
        or values.
      responses:
        '200': {$ref: '#/components/responses/TraceReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchTrace'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headTrace
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/hints/replay:
    post:
      operationId: replayHints
      tags: [operations]
      x-access: [operate]
      summary: Deliver this node's hints now.
      description: |
        Hints are delivered automatically when their target is back. This request starts
        delivery immediately, and does not wait for it to finish.
      parameters:
        - name: target
          in: query
          description: The name or ID of the node to deliver to; all of them by default.
          schema: {type: string}
          example: n3
      responses:
        '202': {$ref: '#/components/responses/ReplayReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/convergence:
    get:
      operationId: getConvergence
      tags: [operations]
      x-access: [operate]
      summary: Check whether the replicas have converged, and what prevents it.
      description: |
        The owners of a partition continuously compare their replicas. A comparison that finds
        two replicas equal is called a proof. This request collects the proofs from every
        member, waiting up to two seconds. `converged` is true only if every member responded,
        every pair of owners has a valid proof, no hints are pending, no partition is
        bootstrapping, and no member is damaged. It means that the replicas were equal when last
        compared, not that no writes are in flight.
      parameters:
        - $ref: '#/components/parameters/pairs'
        - $ref: '#/components/parameters/stale'
      responses:
        '200': {$ref: '#/components/responses/ConvergenceReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headConvergence
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/pairs'
        - $ref: '#/components/parameters/stale'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/repair:
    get:
      operationId: getRepair
      tags: [operations]
      x-access: [operate]
      summary: Get the progress of every member's latest repair.
      responses:
        '200': {$ref: '#/components/responses/RepairReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headRepair
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: startRepair
      tags: [operations]
      x-access: [operate]
      summary: Compare replicas now.
      description: |
        Replicas are compared and repaired automatically. This request schedules the selected
        pairs of owners immediately, or all pairs if there are no parameters. It does not wait
        for the repair to finish. A node runs one repair at a time. If another member is still
        running an earlier repair, it continues, and the response lists that repair.
      parameters:
        - name: partition
          in: query
          description: Repair only this partition.
          schema: {type: integer, minimum: 0, maximum: 65535}
        - name: bucket
          in: query
          description: |
            The bucket to repair. Its keys are spread over all partitions, so all partitions are
            compared.
          schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,255}$'}
          example: carts
        - name: node
          in: query
          description: Repair only the pairs that include the member with this name or ID.
          schema: {type: string}
          example: n3
        - name: local
          in: query
          description: Start the repair only on this node, instead of on every member.
          schema: {type: boolean, default: false}
      responses:
        '202': {$ref: '#/components/responses/RepairBegun'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/RepairRunning'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/compaction:
    get:
      operationId: getCompaction
      tags: [operations]
      x-access: [operate]
      summary: The progress or the result of this node's compaction.
      responses:
        '200': {$ref: '#/components/responses/CompactionReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headCompaction
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: startCompaction
      tags: [operations]
      x-access: [admin]
      summary: Remove deleted and overwritten values from this node's files now.
      description: |
        A node also does this every 14 days. The request does not wait for the compaction, which
        continues after a restart. The values are gone once `running` is false and there is no `error`.
      responses:
        '202': {$ref: '#/components/responses/CompactionReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/scrub:
    get:
      operationId: getScrub
      tags: [operations]
      x-access: [operate]
      summary: The progress or the result of every member's latest scrub.
      responses:
        '200': {$ref: '#/components/responses/ScrubReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headScrub
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: startScrub
      tags: [operations]
      x-access: [admin]
      summary: Verify the data on every member's disk now.
      description: |
        Every member that responds within two seconds starts to read all its
        table files and to verify their checksums. It repairs any damage from
        the other replicas. The new pass replaces a scheduled one, but a member
        that is still running a requested pass continues with it. The response
        does not wait for the end.
      responses:
        '202': {$ref: '#/components/responses/ScrubReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/session:
    get:
      operationId: getSession
      tags: [access]
      x-access: [user]
      summary: Get the caller's identity and rights.
      responses:
        '200': {$ref: '#/components/responses/SessionReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headSession
      tags: [access]
      x-access: [user]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: signIn
      tags: [access]
      x-access: [user]
      summary: Exchange a password or a token for a session cookie.
      description: |
        A session lasts at most 12 hours, and ends if its password or token is revoked. Every
        node accepts it. Sessions are intended for browsers, so one password or token can open
        at most 256 per week.
      responses:
        '200': {$ref: '#/components/responses/SessionReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}
    delete:
      operationId: signOut
      tags: [access]
      x-access: [user]
      summary: End the caller's session on every node.
      responses:
        '200': {$ref: '#/components/responses/SpreadReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/users:
    get:
      operationId: listUsers
      tags: [access]
      x-access: [admin]
      summary: All users and their grants.
      responses:
        '200': {$ref: '#/components/responses/UsersReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headUsers
      tags: [access]
      x-access: [admin]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/users/{user}:
    parameters:
      - $ref: '#/components/parameters/userParam'
    put:
      operationId: createUser
      tags: [access]
      x-access: [admin]
      summary: Create a user with no rights. An existing user is not changed.
      responses:
        '200': {$ref: '#/components/responses/UserReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}
    delete:
      operationId: removeUser
      tags: [access]
      x-access: [admin]
      summary: Delete a user and its grants, password, tokens, sessions and certificates.
      description: They are not restored if the name is reused. The last admin cannot be deleted.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/SpreadReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/users/{user}/password:
    parameters:
      - $ref: '#/components/parameters/userParam'
    put:
      operationId: setPassword
      tags: [access]
      x-access: [admin]
      summary: Set a password, and end the sessions opened with the old one.
      description: |
        Admins can set any password. Other users can change their own if they authenticate with
        their current password.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [password]
              additionalProperties: false
              properties:
                password: {type: string, format: password, description: 12 to 256 bytes.}
            example: {password: correct horse battery}
      responses:
        '200': {$ref: '#/components/responses/UserReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}
    delete:
      operationId: removePassword
      tags: [access]
      x-access: [admin]
      summary: Remove a user's password and end its sessions.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/UserReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/users/{user}/grant:
    parameters:
      - $ref: '#/components/parameters/userParam'
    post:
      operationId: grant
      tags: [access]
      x-access: [admin]
      summary: Atomically grant rights to a user.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Grants'}
            example: {grants: [{right: read, bucket: photos, prefix: 2026/}]}
      responses:
        '200': {$ref: '#/components/responses/UserReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/users/{user}/revoke:
    parameters:
      - $ref: '#/components/parameters/userParam'
    post:
      operationId: revoke
      tags: [access]
      x-access: [admin]
      summary: Revoke grants. Each must match an existing grant exactly.
      description: A revocation takes precedence over a concurrent grant.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Grants'}
            example: {grants: [{right: read, bucket: photos, prefix: 2026/}]}
      responses:
        '200': {$ref: '#/components/responses/UserReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links:
    get:
      operationId: listLinks
      tags: [links]
      x-access: [operate]
      summary: List the links to other clusters, with their state and lag.
      description: There is one element for each bucket and other site. Each site reports the changes that it pulls. Only an `admin` sees `bucket` and `error`.
      responses:
        '200': {$ref: '#/components/responses/LinksReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headLinks
      tags: [links]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/links/{bucket}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    delete:
      operationId: removeLink
      tags: [links]
      x-access: [admin]
      summary: Remove this site or another site from a link, or withdraw an invitation.
      description: |
        No site is contacted, and all buckets keep their keys. Without `site`, this site leaves, and
        the others keep their tombstones until it is removed at one of them too. A removed site can
        return only with a new, empty bucket.
      parameters:
        - $ref: '#/components/parameters/confirm'
        - name: site
          in: query
          description: The name or ID of another site to remove. The remaining sites learn of the removal by themselves.
          schema: {type: string}
        - name: invitation
          in: query
          description: Only withdraw the open invitation for a new site. A renewal cannot be withdrawn. Withdrawing a bucket's first invitation removes its link.
          schema: {type: boolean, enum: [true]}
      responses:
        '204': {description: 'The link, the site or the invitation has been removed.'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links/{bucket}/invite:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: inviteLink
      tags: [links]
      x-access: [admin]
      summary: Start to add a site to a bucket's link, and return the invitation for that site.
      description: |
        This declares the bucket and turns on its change feed if necessary. All members must be
        up, and so must all sites that the bucket is already linked with. The request may be repeated
        until the invitation has been accepted. A link has at most five sites, a cluster has at most
        32 links, and linearizable buckets cannot be linked.

        Once the link has another site, `name` and `urls` keep their values unless `renew` is set.
        A request with other values fails with 409.

        The request needs credentials unless security is off. The invitation expires 24 hours after
        the last request. An invitation that was issued without credentials also ends at
        `security: require`.
      requestBody:
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                urls: {$ref: '#/components/schemas/SiteURLs'}
                renew:
                  type: boolean
                  description: |
                    Replace this site's credentials, addresses and CAs, and issue an invitation for a
                    site that is already linked. The other sites learn of the renewal from that site.
                site: {type: string, description: 'With `renew`, the name or ID of the only site whose credentials are replaced.'}
                name: {$ref: '#/components/schemas/SiteName'}
            example: {urls: ['https://east.example:4700']}
      responses:
        '200': {$ref: '#/components/responses/InvitationReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links/{bucket}/accept:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: acceptLink
      tags: [links]
      x-access: [admin]
      summary: Link a bucket with the site that issued an invitation.
      description: |
        The two buckets must have the same name and mode. If one of them has had a link, the other
        must be empty and must never have had one. If either was restored from the backup of another
        bucket, one of the two must be empty. From the third site on, the new bucket must be empty
        and must never have had a link. All sites then copy each other's keys in the
        background. All members must be up, unless the invitation renews a link. An addition
        succeeds only once all sites list the new site. A failed request may be repeated with the
        same invitation. It needs credentials unless security is off.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [invitation]
              additionalProperties: false
              properties:
                invitation: {type: string}
                urls: {$ref: '#/components/schemas/SiteURLs'}
                name: {$ref: '#/components/schemas/SiteName'}
                add_counters:
                  type: boolean
                  description: |
                    Allows a link between two buckets that both have keys, and whose mode is
                    `counter`, `map` or `redis`. A counter that both sites have then holds the sum
                    of their counts. Without it, such a request fails with 409.
            example: {invitation: starling-link-CgVjYXJ0cxJ}
      responses:
        '200': {$ref: '#/components/responses/LinkReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links/{bucket}/pause:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: pauseLink
      tags: [links]
      x-access: [admin]
      summary: Stop the link with one site or all, in both directions. All sites keep the bucket's tombstones while the link is paused.
      description: |
        Succeeds once every member of this site has stopped pulling. Otherwise the link stays
        paused, and a 409 names the members that have not confirmed. Changes still pass through any
        site that is not paused.
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SiteChoice'}
      responses:
        '200': {$ref: '#/components/responses/LinksReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links/{bucket}/resume:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: resumeLink
      tags: [links]
      x-access: [admin]
      summary: Resume a link that was paused at this site.
      description: |
        The node asks the other sites whether they have paused the link too, and waits up to 3
        seconds for them. Such a site has the state `peer-paused` in the response, and the link with
        it stays paused until it is resumed there.
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SiteChoice'}
      responses:
        '200': {$ref: '#/components/responses/LinksReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/links/{bucket}/verify:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
    post:
      operationId: verifyLink
      tags: [links]
      x-access: [admin]
      summary: Compare the next keys of a linked bucket with one other site or with all.
      description: |
        Repeat the request, at any node, with the `cursor` of the last response until a response
        has none. Each request takes less than a minute, and changes nothing. The sites may take
        writes during the comparison. Only versions cross the link, under its rate limit.
      requestBody:
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                site: {type: string, description: The name or ID of one other site. The default is all sites.}
                cursor: {type: string}
      responses:
        '200':
          description: The result for some of the keys.
          headers:
            Cache-Control: {$ref: '#/components/headers/CacheControl'}
            X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/LinkVerification'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchLink'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/links/{bucket}/peer/{operation}:
    parameters:
      - $ref: '#/components/parameters/bucketParam'
      - {name: operation, in: path, required: true, schema: {type: string}, example: fetch}
    post:
      operationId: callLinkPeer
      tags: [links]
      x-access: [link]
      summary: Serve another site of a link.
      description: |
        Only Starling's own nodes use this route, and its binary messages are not part of the
        API. A proxy between the sites must pass it on without buffering the response.
      requestBody:
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        '200':
          description: A stream of messages.
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/LinkConflict'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/backups:
    parameters:
      - {$ref: '#/components/parameters/BackupTarget'}
    get:
      operationId: listBackups
      tags: [backups]
      x-access: [backup]
      summary: List the backups in a target, as seen by this node.
      responses:
        '200': {$ref: '#/components/responses/BackupsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TargetRefused'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headBackups
      tags: [backups]
      x-access: [backup]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/backups/{id}:
    parameters:
      - name: id
        in: path
        required: true
        description: The ID of a backup, or `latest`.
        schema: {type: string}
        example: latest
      - {$ref: '#/components/parameters/BackupTarget'}
    get:
      operationId: getBackup
      tags: [backups]
      x-access: [backup]
      summary: Get a backup and its buckets.
      responses:
        '200': {$ref: '#/components/responses/BackupReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchBackup'}
        '409': {$ref: '#/components/responses/TargetRefused'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headBackup
      tags: [backups]
      x-access: [backup]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /v1/backup-jobs:
    get:
      operationId: listBackupJobs
      tags: [backups]
      x-access: [backup]
      summary: List the running and recent jobs of all members.
      description: A caller without the `admin` right sees only the jobs that create backups.
      parameters:
        - {name: node, in: query, description: Query only the member with this name., schema: {type: string}, example: n1}
      responses:
        '200': {$ref: '#/components/responses/BackupJobsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headBackupJobs
      tags: [backups]
      x-access: [backup]
      summary: The headers of a GET, without the body.
      parameters:
        - {name: node, in: query, description: Query only the member with this name., schema: {type: string}, example: n1}
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: startBackupJob
      tags: [backups]
      x-access: [backup]
      summary: Start a job on this node to create, verify, prune or restore a backup.
      description: |
        The response does not wait for the job to finish. A node runs at most four jobs at a
        time. If it is already running an identical verify, prune or restore job, it returns
        that job. Every kind of job except `create` requires the `admin` right. A node with
        security rejects `create` unless it has a `backup_key_file`. A job that skips a damaged
        backup, or whose backup has keys in doubt, does its work and then ends as `failed`.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BackupRequest'}
            example: {kind: create, target: /mnt/backups}
      responses:
        '200': {$ref: '#/components/responses/BackupJobReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchBackup'}
        '409': {$ref: '#/components/responses/TargetRefused'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/backup-jobs/{id}:
    parameters:
      - name: id
        in: path
        required: true
        description: The ID of a job of any member.
        schema: {type: string}
        example: 20270104T030000.000-k3v7q2xa
    delete:
      operationId: cancelBackupJob
      tags: [backups]
      x-access: [backup]
      summary: Cancel a job. Work that it has completed is not undone.
      description: A caller without the `admin` right can cancel only backups that the schedule did not start.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/BackupJobReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchBackup'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/tokens:
    get:
      operationId: listTokens
      tags: [access]
      x-access: [admin]
      summary: List the tokens that have not been revoked, without their secrets.
      responses:
        '200': {$ref: '#/components/responses/TokensReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headTokens
      tags: [access]
      x-access: [admin]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: createToken
      tags: [access]
      x-access: [admin]
      summary: Create a token with a user's rights. The secret appears only in this response.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [user]
              additionalProperties: false
              properties:
                user: {type: string}
                seconds: {type: integer, minimum: 1, maximum: 315360000, default: 7776000, description: The token's lifetime.}
                note: {type: string, maxLength: 128}
                access_key: {type: boolean, default: false, description: Create an access key for the DynamoDB API instead of a bearer token.}
            example: {user: alice, seconds: 3600, note: nightly export}
      responses:
        '200': {$ref: '#/components/responses/TokenReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/tokens/{id}:
    parameters:
      - name: id
        in: path
        required: true
        description: The ID of a token, never the token itself.
        schema: {type: string}
        example: 3f9c2a7e51d04b86
    delete:
      operationId: revokeToken
      tags: [access]
      x-access: [admin]
      summary: Revoke a token and end its sessions.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/SpreadReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/revocations:
    get:
      operationId: listRevocations
      tags: [access]
      x-access: [admin]
      summary: List revoked certificates.
      responses:
        '200': {$ref: '#/components/responses/RevocationsReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headRevocations
      tags: [access]
      x-access: [admin]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: deliverRevocation
      tags: [access]
      x-access: [seal]
      security: []
      summary: Deliver a revocation to a member that is cut off from the others.
      description: |
        A revocation that some members have not confirmed fails with `revocation-incomplete`. Send
        its `sealed` to each of those members. Then send it to the node that has made the revocation,
        with their names, which clears the finding `RevocationPending`. The seal takes the place of
        credentials, and can only revoke.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [sealed]
              additionalProperties: false
              properties:
                sealed: {type: string}
                delivered_to: {type: array, description: The members that already have it., items: {type: string}}
      responses:
        '200': {$ref: '#/components/responses/SpreadReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/revocations/{fingerprint}:
    parameters:
      - name: fingerprint
        in: path
        required: true
        description: The SHA-256 of a certificate's public key, 64 lower-case hex digits.
        schema: {type: string}
        example: 9b4e1fa07c4e1fa07c4e1fa07c4e1fa07c4e1fa07c4e1fa07c4e1fa07cd35a68
    put:
      operationId: revokeCertificate
      tags: [access]
      x-access: [admin]
      summary: Permanently revoke a client or node certificate.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/SpreadReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/cluster/keys:
    get:
      operationId: getKeyring
      tags: [access]
      x-access: [operate]
      summary: List the gossip encryption keys, without their secrets.
      responses:
        '200': {$ref: '#/components/responses/KeyringReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headKeyring
      tags: [access]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}
    post:
      operationId: rotateKeyring
      tags: [access]
      x-access: [admin]
      summary: Rotate the gossip key without downtime.
      responses:
        '200': {$ref: '#/components/responses/KeyringReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /healthz:
    get:
      operationId: getLive
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: Check that the process responds.
      responses:
        '200': {$ref: '#/components/responses/ProbeReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headLive
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /readyz:
    get:
      operationId: getReady
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: Check that the node has joined and is not draining.
      description: |
        By default, readiness does not depend on a quorum. A draining node is not ready, but still
        serves requests, with `Connection: close`. The `readiness` setting determines whether a node
        is ready while it is leaving, or before it has contacted another member.
      parameters:
        - $ref: '#/components/parameters/ReadyQuorum'
      responses:
        '200': {$ref: '#/components/responses/ProbeReply'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headReady
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The headers of a GET, without the body.
      parameters:
        - $ref: '#/components/parameters/ReadyQuorum'
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /metrics:
    get:
      operationId: getMetrics
      tags: [operations]
      x-access: [operate]
      summary: Metrics for Prometheus.
      description: Native histograms are available only in the protobuf format.
      responses:
        '200': {$ref: '#/components/responses/Metrics'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headMetrics
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

  /openapi.yaml:
    get:
      operationId: getDocument
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: This document.
      responses:
        '200': {$ref: '#/components/responses/Document'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
    head:
      operationId: headDocument
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/HeadersOnly'}
        default: {$ref: '#/components/responses/HeadersOnly'}

# Generators turn parameters, responses and schemas into types of one namespace. Where a name is
# taken by a schema, a response ends in Reply and a parameter in Param.
components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: From `POST /v1/tokens`.}
    password: {type: http, scheme: basic}
    session: {type: apiKey, in: cookie, name: __Host-starling, description: From `POST /v1/session`.}
    certificate: {type: mutualTLS, description: The certificate's common name is the user name.}
  parameters:
    ReadyQuorum:
      name: quorum
      in: query
      description: |
        If true, the node is also not ready while it sends `Starling-No-Quorum`. Use this in the
        health check of a load balancer.
      schema: {type: boolean, default: false}
    confirm:
      name: confirm
      in: query
      required: true
      description: |
        Must repeat the name or ID in the path. Many HTTP clients resolve `.` and `..`
        in paths, and could otherwise turn a request for a key into this request.
      schema: {type: string}
    BackupTarget:
      name: target
      in: query
      description: |
        A directory on the node, or `s3://BUCKET/PREFIX`. It must be within the node's
        `backup_targets`. The default is the first of them.
      schema: {type: string}
      example: /mnt/backups
    userParam:
      name: user
      in: path
      required: true
      description: 1 to 64 of `A-Z a-z 0-9 . _ @ -`, beginning with a letter or digit.
      schema: {type: string}
      example: alice
    traceParam:
      name: X-Starling-Trace
      in: header
      description: Trace this request. The trace is available from this node at `/v1/trace/{name}`.
      schema: {$ref: '#/components/schemas/TraceName'}
    bucketParam:
      name: bucket
      in: path
      required: true
      description: A namespace for keys. It does not have to be created before use.
      schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,255}$'}
      example: carts
    key:
      name: key
      in: path
      required: true
      description: 1 to 1280 bytes after percent-decoding, any bytes, slashes included.
      schema: {type: string, minLength: 1, maxLength: 1280}
      example: user/42
    listPrefix:
      name: prefix
      in: query
      description: List only keys with this prefix. At most 1280 bytes after percent-decoding.
      schema: {type: string, maxLength: 1280}
      example: user/
    listAfter:
      name: after
      in: query
      description: |
        List only keys that sort after this value in byte order. Pass a key, or the `next` field
        of a page. At most 1280 bytes after percent-decoding.
      schema: {type: string, maxLength: 1280}
      example: user/42
    listBefore:
      name: before
      in: query
      description: |
        List only keys that sort before this value in byte order. At most 1280 bytes after
        percent-decoding. `after` and `before` are whole keys, including the prefix, and keep their
        meaning if the order is reversed. The response is 400 unless both start with `prefix`, and
        `after` is less than `before`.
      schema: {type: string, maxLength: 1280}
      example: user/50
    scanCursor:
      name: cursor
      in: query
      description: |
        The `cursor` field of the previous response. The bucket, the prefix, the segment, the
        bounds and `dry_run` must not change. A cursor does not expire, but is rejected by any
        other cluster, and once the bucket has been dropped.
      schema: {type: string}
    listReverse:
      name: reverse
      in: query
      description: List the keys in descending order. Pass the `next` field of a page as `before`.
      schema: {type: boolean, default: false}
    listLimit:
      name: limit
      in: query
      description: |
        The maximum number of keys in a page, from 1 to 1000 (default 100). For a stream, the
        maximum total number of keys, from 1 to 1000000000 (default unlimited).
      schema: {type: integer, minimum: 1, maximum: 1000000000}
    listValues:
      name: values
      in: query
      description: Include the values. A page is then limited to about 4 MiB.
      schema: {type: boolean, default: false}
    listFields:
      name: fields
      in: query
      description: Return only these fields of each value. It implies `values`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/ChosenFields'}
    listWhere:
      name: where
      in: query
      description: Return only the keys whose values satisfy these conditions. It needs the same rights as `values`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Filter'}
    listPartial:
      name: partial
      in: query
      description: |
        If too few owners of a partition respond, return what the others have, and set `partial` in
        the response. A partition without any reachable owner still fails the request. A stream of
        lines does not support this parameter.
      schema: {type: boolean, default: false}
    indexParam:
      name: index
      in: path
      required: true
      description: The name of one of the bucket's `indexes`.
      schema: {type: string}
      example: by_author
    typed:
      name: typed
      in: query
      description: |
        Return maps in their typed form, with the content type
        `application/vnd.starling.map+json`. It has no effect in other conflict modes.
      schema: {type: boolean, default: false}
    readConsistency:
      name: consistency
      in: query
      description: 'How many replicas must respond: 1, 2, 3, a majority, or all of the key''s owners.'
      schema: {type: string, enum: [one, two, three, quorum, all], default: quorum}
    writeConsistency:
      name: consistency
      in: query
      description: |
        How many replicas must have the write on disk: 1, 2, 3, a majority, or all of the key's
        owners. `any` requires one durable copy on any node.
      schema: {type: string, enum: [one, two, three, quorum, all, any], default: quorum}
    r:
      name: r
      in: query
      description: The number of replicas that must respond, from 1 to N. Overrides `consistency`.
      schema: {type: integer, minimum: 1, maximum: 7}
    pr:
      name: pr
      in: query
      description: The same as `r`, counting owners of the key only.
      schema: {type: integer, minimum: 1, maximum: 7}
    w:
      name: w
      in: query
      description: |
        The number of replicas that must acknowledge the write, from 1 to N. Overrides
        `consistency`.
      schema: {type: integer, minimum: 1, maximum: 7}
    pw:
      name: pw
      in: query
      description: The same as `w`, counting owners of the key only.
      schema: {type: integer, minimum: 1, maximum: 7}
    sloppy:
      name: sloppy
      in: query
      description: |
        Whether fallback nodes may be used in place of owners that are down. The default is the
        bucket's `sloppy` property, or true with `consistency=any`. While owners are down, a sloppy
        read may return the data of fewer than R replicas; see the header `Starling-Partial-Read`.
      schema: {type: boolean}
    timeout:
      name: timeout
      in: query
      description: |
        How long the request may take after it has been read, from 1ms to the node's limit (60s
        by default).
      schema: {$ref: '#/components/schemas/Duration'}
      example: 750ms
    addTimeout:
      name: timeout
      in: query
      description: |
        How long the request may take after it has been read, from 1ms to 10s or the node's
        limit, whichever is lower.
      schema: {$ref: '#/components/schemas/Duration'}
      example: 750ms
    wait:
      name: wait
      in: query
      description: |
        How long to wait for a change, from 1ms to 55s. With `If-None-Match`, the node responds
        as soon as the key has none of those ETags, and otherwise with 304 when the time is up.
        A key without a value has an ETag too, which its 404 carries. `If-None-Match: *` waits
        until the key has no value. Without the header, the request waits until the key has a
        value, and ends in 404 when the time is up.

        To follow a key, repeat the request at any node with the ETag of the last response. No
        change is missed, but several changes may lead to one response. A node that is stopping
        ends its waits early, and a wait of 10s or more can last up to 250ms longer.
        `timeout` limits each read of the key, and not the wait. `wait` cannot be combined with
        `If-Match`.
      schema: {$ref: '#/components/schemas/Duration'}
      example: 30s
    ttl:
      name: ttl
      in: query
      description: The time until the value expires, from 1ms to 3650d. For example, 90s, 12h or 30d.
      schema: {$ref: '#/components/schemas/Duration'}
      example: 1h
    initialTTL:
      name: initial_ttl
      in: query
      description: |
        With `conflicts=linearizable`, in place of `ttl`: a TTL that applies only if the request
        creates the key. An existing key keeps its expiry, or stays without one. Other buckets
        return 400.
      schema: {$ref: '#/components/schemas/Duration'}
    expiresAt:
      name: expires_at
      in: query
      description: |
        When the value expires, in place of `ttl`. To keep a value's expiry time when
        you update it, send the `Starling-Expires-At` header and the context of the read.
        If that time came from the bucket's TTL, and the bucket no longer has a TTL, the
        value does not expire. A time in the past is accepted, and the value is then
        absent at once. A map keeps a later renewal that the context does not cover.
      schema: {type: string, format: date-time}
      example: '2030-01-31T12:00:00Z'
    conflicts:
      name: conflicts
      in: query
      description: |
        The `conflicts` mode that the client expects the bucket to have. If the bucket has a
        different mode, the request fails with 400 and has no effect.
      schema: {type: string, enum: [siblings, lww, counter, redis, linearizable, map]}
    sessionContext:
      name: X-Starling-Context
      in: header
      description: |
        Requires the result to be at least as new as this context. If no reachable replica is
        that up to date, the response is 412.
      schema: {$ref: '#/components/schemas/Context'}
    writeContext:
      name: X-Starling-Context
      in: header
      description: |
        The versions that the write replaces. Send the token from an earlier response for this
        key, or `none` (or an empty value) to replace nothing. Without this header, the write
        replaces all current values. A DELETE with `none` is rejected, because it would delete
        nothing. A DELETE with an empty value deletes all current values.
      schema: {type: string, pattern: '^[A-Za-z0-9_~-]*$'}
    ifNoneMatch:
      name: If-None-Match
      in: header
      description: Entity tags that the client already has, or `*`. Weak comparison is used, and a content coding that a proxy has appended to a tag, such as `-gzip`, is ignored.
      schema: {type: string}
      example: '"9a1c5b7de0442f13"'
    ifMatch:
      name: If-Match
      in: header
      description: With `conflicts=linearizable`, up to 64 entity tags of which the key must have one, or `*` for any value. A tag also matches if a compressing proxy has weakened it, or has appended a content coding such as `-gzip`.
      schema: {type: string}
      example: '"4294967552"'
    writeIfNoneMatch:
      name: If-None-Match
      in: header
      description: With `conflicts=linearizable`, `*` if the key must have no value, or up to 64 entity tags that it must not have.
      schema: {type: string}
      example: '*'
    idempotencyKey:
      name: Idempotency-Key
      in: header
      description: |
        A client-chosen identifier for this write, which belongs to its user and ends with a rewind
        of the key. A retry with the same key, value, context,
        `Content-Type`, metadata and ttl is treated as the same write on any node. It does not
        become a sibling of itself or reappear after being replaced. A retried increment is
        counted once, within the time limit described for increments.

        A linearizable bucket remembers the key for 30 minutes, at the cost of a transaction. If the
        request has `Idempotency-Age`, the key is taken to be made for one call, and only the
        written key remembers it, for at least five seconds. `Prefer: idempotency=durable` or
        `idempotency=transient` overrides this choice.
      schema: {type: string, pattern: '^[ -~]{1,255}$'}
    idempotencyAge:
      name: Idempotency-Age
      in: header
      description: |
        The number of milliseconds since the first request with this `Idempotency-Key` was sent,
        or 0 for the first request. A write without a context does not replace values that are
        newer than its first request. If the header is absent, the request is treated as a
        possible retry: it first queries all owners and, if one does not respond, keeps the
        values written in the last minute. The header is rejected without an `Idempotency-Key`.
        A retried delete removes the values that existed before its first request, and keeps
        those written more than a second after it. In a linearizable bucket, the header keeps a
        retry that the key has forgotten from being applied again. Patches and increments in other
        buckets do not use it.
      schema: {type: integer, minimum: 0, maximum: 86400000}
    attempt:
      name: Starling-Attempt
      in: header
      description: |
        Keeps a delayed attempt from undoing later writes. `sent` is a lower bound on the node's
        time when the request was sent, in Unix milliseconds, and `window` is from 1 to 3,600,000
        milliseconds. The node orders the write no later than their sum, or responds with 409
        `attempt-refused`. Maps and counters allow one second more.
        The node also refuses a time that is more than 2 s ahead. Before you treat a
        write as done, wait until the windows of its unanswered attempts have ended.

        The optional `first` is the stamp of the call: the `sent` of its earliest attempt whose
        outcome may be unknown. Send it with all attempts or with none, and repeat it exactly. Take
        a new stamp only if all attempts were certainly without effect. A linearizable bucket refuses
        a stamp that is more than 2 s ahead, and the other modes ignore it. In a linearizable bucket,
        send a retry only after the windows of the unanswered attempts have ended.

        Add `hedge` if you will still accept the result of an earlier attempt. The response header
        `Starling-Time` has the node's time.

        A proxy may have sent the same request to another node first. Unless the response has
        `Keep-Alive: direct`, which proxies remove, `attempt-refused` and the statuses 421, 429,
        503 and 507 therefore do not prove that the write had no effect.
      schema: {type: string}
      example: sent=1798730000173, window=50, first=1798730000123, hedge
    prefer:
      name: Prefer
      in: header
      description: '`return=representation` requests a receipt (RFC 7240).'
      schema: {type: string}
      example: return=representation
    preferMinimal:
      name: Prefer
      in: header
      description: |
        With `return=minimal` (RFC 7240), a patch returns 204 without the map, which is much faster
        for a large map. It returns no context either, because the client has not seen the map.
      schema: {type: string}
      example: return=minimal
    pairs:
      name: pairs
      in: query
      description: Whether the pairs are listed.
      schema: {type: boolean, default: true}
    stale:
      name: stale
      in: query
      description: List only the pairs that have no valid proof.
      schema: {type: boolean, default: false}
    planLeave:
      name: leave
      in: query
      description: A member that would transfer its data and leave.
      schema: {type: array, items: {type: string}}
      example: [n3]
    planRemove:
      name: remove
      in: query
      description: A dead member that would be removed.
      schema: {type: array, items: {type: string}}
      example: [n4]
    planJoin:
      name: join
      in: query
      description: A new member as NAME, NAME:ZONE or NAME:ZONE:WEIGHT; the weight is 100 by default.
      schema: {type: array, items: {type: string}}
      example: ['n6:eu:200']
    planReplace:
      name: replace
      in: query
      description: |
        DEAD:NEW, where DEAD is a dead member and NEW is the name of its replacement, which may
        be a new or an existing member.
      schema: {type: array, items: {type: string}}
      example: ['n4:n6']
    planWeight:
      name: weight
      in: query
      description: MEMBER:WEIGHT, a member and its new weight, from 1 to 10000.
      schema: {type: array, items: {type: string}}
      example: ['n1:200']
    planZone:
      name: zone
      in: query
      description: MEMBER:ZONE, a member and its new zone, which may be empty.
      schema: {type: array, items: {type: string}}
      example: ['n1:eu']
    stopNode:
      name: node
      in: query
      description: A member's name or ID. Without `node` and `zone`, the node that receives the request is checked.
      schema: {type: array, items: {type: string}}
      example: [n3]
    stopZone:
      name: zone
      in: query
      description: A zone whose members would all be stopped.
      schema: {type: array, items: {type: string}}
      example: [a]

  headers:
    Context:
      description: Identifies the versions of the key that the client has now seen.
      required: true
      schema: {$ref: '#/components/schemas/Context'}
    Time:
      description: The node's time in Unix milliseconds, from `/healthz` and for a write with `Starling-Attempt`.
      schema: {type: integer, format: int64}
    Hedge:
      description: |
        Present if the request had `Starling-Attempt`, and the bucket refuses hedges. With `refused`
        (a `redis` bucket), wait for a slow attempt. With `sequential` (a linearizable bucket), you
        may abandon an attempt once its window has ended, and then retry.
      schema: {type: string, enum: [refused, sequential]}
    PartialRead:
      description: |
        Present only if fewer than R replicas responded to a sloppy read, because the other owners
        are down. The result may lack acknowledged writes. The value is the conflict mode of the
        bucket. With `lww`, `redis` or `map`, do not put a value derived from the result, because
        it would overwrite newer data.
        It is also set if a map or counter was read only from hints. A partial read that finds no
        value fails with 503, which has this header too.
      schema: {type: string}
    Replicas:
      description: |
        The number of replicas that acknowledged the write or responded to the read, the number
        of hints that were stored or read in place of replicas, and the number required. One node
        can store several hints, but counts only once towards the number required.
      required: true
      schema: {type: string, pattern: '^acked=[0-9]+ hinted=[0-9]+ required=[0-9]+$'}
      example: acked=2 hinted=1 required=2
    Coordinator:
      description: The name of the node that coordinated the request.
      required: true
      schema: {type: string}
    ETag:
      description: A digest of the context and the returned values.
      required: true
      schema: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
    StateETag:
      description: |
        Identifies the key's values or, if it has none, its last write. A key that was created
        and deleted therefore has a new ETag, until its tombstone is purged.
      required: true
      schema: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+|absent-[0-9a-f]+)"$'}
    ValueETag:
      description: A digest of the context and the returned values.
      schema: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
    PutETag:
      description: |
        A digest of the context and the value. Omitted if the bucket merges values, because a
        read may return a different value than was written.
      schema: {type: string, pattern: '^"([0-9a-f]{16}|[0-9]+)"$'}
    Version:
      description: With `conflicts=linearizable` every ETag is the value's version, a number that only grows. Missing if the key has no value.
      schema: {type: string, pattern: '^"[0-9]+"$'}
    Fence:
      description: |
        With `conflicts=linearizable`, the version since which the key has continuously had this
        value. It can be used as the fencing token of a lease. It has up to 64 bits, so a
        floating-point number cannot hold it.
      schema: {type: string, pattern: '^[0-9]+$'}
    ValueModified:
      description: |
        When the value, or the newest part of a merged value, was written.
      schema: {type: string}
    LastModified:
      description: When the value, or the newest sibling, was written.
      required: true
      schema: {type: string}
    ExpiresAt:
      description: When a value with a ttl expires (RFC 3339).
      schema: {type: string, format: date-time}
    CacheControl:
      description: Caches must revalidate the response, or must not store it.
      required: true
      schema: {type: string, enum: [no-cache, no-store]}
    NoSniff:
      required: true
      schema: {type: string, const: nosniff}
    Sandbox:
      description: Keeps a stored value from running in a browser.
      required: true
      schema: {type: string}
    ConsolePolicy:
      description: Restricts the browser to the console's own files.
      required: true
      schema: {type: string}
    NoReferrer:
      required: true
      schema: {type: string, const: no-referrer}
    FileETag:
      description: A digest of the file.
      required: true
      schema: {type: string, pattern: '^"([0-9a-f]{16}|[0-9]+)"$'}
    OptionalVary:
      schema: {type: string, enum: [Accept, Origin, 'Origin, Accept']}
    Vary:
      required: true
      schema: {type: string, enum: [Accept, 'Origin, Accept']}
    RetryAfter:
      description: The number of seconds to wait before retrying.
      required: true
      schema: {type: integer, minimum: 1}
    MinimalApplied:
      description: Present if the request had this preference.
      schema: {type: string, const: return=minimal}
    PreferenceApplied:
      required: true
      schema: {type: string, const: return=representation}

  responses:
    HeadersOnly:
      description: The status and headers that a GET would return, without a body.
    DeletedKeysReply:
      description: The number of keys that were deleted, and where to continue.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/DeletedKeys'}
          example: {bucket: people, count: 12000, cursor: p3kVx0aQm7GABAIAq1Zt9w, progress: 0.5, complete: false}
    ScanReply:
      description: A page of keys, and where to continue.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/ScanPage'}
          example:
            bucket: carts
            keys: [{key: user/42}, {key: user/17}]
            cursor: p3kVx0aQm7GABAIAq1Zt9w
            progress: 0.5
            complete: false
    QueryReply:
      description: A page of documents, and where to continue.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/QueryPage'}
          example:
            bucket: articles
            index: by_author
            keys:
              - key: notes-on-the-engine
                content_type: application/json
                modified: '2030-01-31T12:00:00.000Z'
                encoding: utf-8
                value: '{"title":"Notes on the engine"}'
            cursor: A3hi5BimzwAeVwuZKfAp94OJkpte9_zStNK-6gwewQ
            complete: false
    IndexCountReply:
      description: The number of matching entries.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/IndexCount'}
          example: {count: 42, estimated: false}
    IndexesReply:
      description: The bucket's indexes, sorted by name.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Indexes'}
          example:
            bucket: articles
            indexes:
              - name: by_author
                fields: [/author, /created]
                ready: false
                progress: 0.25
                nodes: [{node: n1, state: building, progress: 0.25, keys_read: 250000, disk_bytes: 4200000}]
    KeysReply:
      description: A page of keys, or a stream of lines.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Keys'}
          example:
            bucket: carts
            keys: [{key: user/42}, {key_base64: /w==}]
            next_base64: /w==
            complete: false
        application/x-ndjson: {}
    Value:
      description: |
        The value, with its stored `Content-Type` and `X-Starling-Meta-*` headers.
      headers:
        Vary: {$ref: '#/components/headers/OptionalVary'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/ValueETag'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Last-Modified: {$ref: '#/components/headers/ValueModified'}
        Starling-Expires-At: {$ref: '#/components/headers/ExpiresAt'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        '*/*':
          examples:
            value: {summary: A value., value: 2 apples}
    SiblingsReply:
      description: |
        Several values. A write with this context resolves them. As
        `multipart/mixed` each part has the headers `Content-Type`,
        `Last-Modified`, `X-Starling-Dot`, `X-Starling-Meta-*` and
        `Starling-Expires-At` of its sibling.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/ETag'}
        Last-Modified: {$ref: '#/components/headers/LastModified'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Siblings'}
          example:
            context: AQMAAQIDBAUGBwgFCQoLDA0ODxAHAA
            siblings:
              - {dot: '000102030405060f:5', content_type: text/plain, modified: '2026-11-02T10:00:00.000Z', encoding: utf-8, value: blue}
              - {dot: '08090a0b0c0d0e0f:7', content_type: image/png, modified: '2026-11-02T10:00:00.125Z', encoding: base64, value: iVBORw==}
        multipart/mixed: {}
    KeyNotModified:
      description: The client already has the current version. With `wait`, the key did not change in that time.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/StateETag'}
        Last-Modified:
          description: When the newest value was written. Omitted with `wait`.
          schema: {type: string}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        Vary: {$ref: '#/components/headers/OptionalVary'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
    Written:
      description: The value is on disk at the required replicas.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/PutETag'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    ReceiptReply:
      description: The value is on disk at the required replicas.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/PutETag'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        Preference-Applied: {$ref: '#/components/headers/PreferenceApplied'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Receipt'}
          example:
            bucket: carts
            key: user/42
            dot: '000102030405060f:5'
            context: AQEAAQIDBAUGDwUA
            modified: '2026-11-02T10:00:00.000Z'
            acked: 1
            hinted: 1
            required: 2
            coordinator: n1
            replicas:
              - {node: n1, outcome: acked}
              - {node: n3, outcome: unknown}
              - {node: n4, outcome: hinted, holder: n2}
    Counted:
      description: The increment is on disk at the required replicas.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Count'}
          example: {bucket: visits, key: home, value: 42, dot: '000102030405060f:5', acked: 2, hinted: 0, required: 2, coordinator: n1}
    PatchedMinimal:
      description: The patch is on disk at the required replicas, and the request had `return=minimal`.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Preference-Applied: {$ref: '#/components/headers/MinimalApplied'}
    Patched:
      description: The patch is on disk at the required replicas. The body is the new map.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {type: object}
          example: {city: Berlin, tags: [new], visits: 3}
        application/vnd.starling.map+json:
          schema:
            type: object
            required: [value, sets, counters]
            properties:
              value: {type: object, description: The map as plain JSON.}
              sets: {type: array, items: {type: string}, description: The JSON Pointers of the sets.}
              counters: {type: array, items: {type: string}, description: The JSON Pointers of the counters.}
          example: {value: {city: Berlin, tags: [new], visits: 3}, sets: [/tags], counters: [/visits]}
    BatchResultsReply:
      description: The result of each operation, in request order, or as a stream of lines.
      headers:
        X-Accel-Buffering: {description: Present in a stream that is sent in parts., schema: {type: string}}
        Preference-Applied: {$ref: '#/components/headers/MinimalApplied'}
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BatchResults'}
        application/x-ndjson: {}
    TransactionResultsReply:
      description: The transaction has taken effect. It has the result of each operation, in request order.
      headers:
        Preference-Applied: {$ref: '#/components/headers/MinimalApplied'}
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/TransactionResults'}
    Deleted:
      description: The delete is on disk at the required replicas.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    RingReply:
      description: Members, and the indices of those that own each partition.
      headers:
        ETag: {$ref: '#/components/headers/ETag'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Ring'}
          example:
            partitions: 2
            replicas: 1
            hash: xxh64
            map_hash: 3b5d5c3712955042
            members:
              - {name: n1, id: 000102030405060708090a0b0c0d0e0f, http: '127.0.0.1:4710', zone: '', weight: 100, state: active, alive: true, owns: 2}
            owners: [[0], [0]]
            pending: [[], []]
    RingNotModified:
      description: The client already has the current placement.
      headers:
        ETag: {$ref: '#/components/headers/ETag'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    KeyRingReply:
      description: The nodes that store the key.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/KeyRing'}
          example: {partition: 417, owners: [n1, n3, n4], pending: [], fallbacks: [n2, n5]}
    ClusterReply:
      description: The members.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Cluster'}
    PlanReply:
      description: The data that the change would move.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Plan'}
          example:
            nodes:
              - {node: n1, id: 000102030405060708090a0b0c0d0e0f, state: active, down: false, partitions_before: 768, partitions_after: 1024, in: 256, out: 0, bytes_in: 268435456, bytes_out: 0, bytes_sent: 89478485}
              - {node: n3, id: 101112131415161718191a1b1c1d1e1f, state: leaving, down: false, partitions_before: 768, partitions_after: 0, in: 0, out: 768, bytes_in: 0, bytes_out: 805306368, bytes_sent: 268435456}
            partitions: 768
            replicas: 768
            bytes: 805306368
            seconds: 4
            busy_seconds: 40
            survives_before: {nodes: 1, zones: 0}
            survives_after: {nodes: 1, zones: 0}
            lost_partitions: []
            at_risk_partitions: []
            unreachable_partitions: []
            in_doubt_partitions: []
            blocked_buckets: 0
            warnings: []
    SafetyReply:
      description: Whether the member can be stopped and, if not, why.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Safety'}
          example:
            nodes: [n3]
            safe: false
            findings: []
            reasons:
              - {kind: quorum, partitions: 12, detail: '12 partitions would have fewer than 2 of their 3 owners: n4 is down.'}
    ChangedReply:
      description: |
        The change has been applied and is propagating to all members. /v1/cluster shows the
        progress of the transfers. The plan is the data movement at the time of the change or,
        for a repeated request, the movement that remains.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Changed'}
    ExplanationReply:
      description: The state of the key on each of its replicas and fallbacks.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Explanation'}
          example:
            bucket: carts
            key: user/42
            node: n1
            partition: 417
            agree: false
            verdict: 2 of 3 owners hold the same version; n4 did not respond; n2 holds a hint for n4
            replicas:
              - node: n1
                role: owner
                hash: 3b5d5c3712955042
                hinted: false
                vector: {000102030405060f: 5}
                siblings:
                  - {dot: '000102030405060f:5', bytes: 12, modified: '2026-11-02T10:00:00.000Z', deleted: false}
                hints: 0
                held_for: []
                leaf: {number: 7, keys: 3, sum: 9a1c5b7de0442f13}
                error: ''
              - node: n4
                role: owner
                hash: ''
                hinted: false
                vector: {}
                siblings: []
                hints: 0
                held_for: []
                error: peer unreachable
              - node: n2
                role: fallback
                hash: 3b5d5c3712955042
                hinted: true
                vector: {000102030405060f: 5}
                siblings:
                  - {dot: '000102030405060f:5', bytes: 12, modified: '2026-11-02T10:00:00.000Z', deleted: false}
                hints: 1
                held_for: [{node: n4, hash: 3b5d5c3712955042}]
                error: ''
    HintsReply:
      description: The hints stored on this node, grouped by target.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Hints'}
          example:
            node: n2
            hints: 120
            bytes: 61440
            targets:
              - {target: n4, id: 000102030405060708090a0b0c0d0e0f, hints: 120, bytes: 61440, state: waiting, delivered: 0, last_error: peer unreachable}
    HostReply:
      description: Information about this process.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Host'}
          example:
            node: n1
            id: 000102030405060708090a0b0c0d0e0f
            cluster_id: 101112131415161718191a1b1c1d1e1f
            version: v1.2.0
            revision: 8b1a9953c4611296a827abf8c47804d7
            go: go1.27.0
            os: linux
            arch: amd64
            cpus: 8
            started: '2026-03-01T12:00:00.000Z'
            now: '2026-03-02T08:30:00.125Z'
            settings:
              - {name: durability, value: sync, source: default}
              - {name: zone, value: rack-1, source: env STARLING_ZONE}
    ReachReply:
      description: The result of probing each other member.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Reach'}
          example:
            node: n1
            peers:
              - {name: n2, id: 000102030405060708090a0b0c0d0e0f, alive: true, udp: {ok: false, round_trip_ms: 0, error: no answer to a packet}, rpc: {ok: true, round_trip_ms: 0.42, error: ''}}
    TransferLimitReply:
      description: The current transfer rate limit.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/TransferLimit'}
          examples:
            setting: {value: {node: n1, bytes_per_second: 67108864, held: false, setting: 67108864}}
            held: {value: {node: n1, bytes_per_second: 0, held: true, setting: 67108864, until: '2026-03-01T21:00:00.000Z'}}
    Profile:
      description: The profile.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/octet-stream: {}
        text/plain: {}
    ReplayReply:
      description: The delivery has begun.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Replay'}
          example: {pending: 120}
    CompactionReply:
      description: The state of the node's compaction.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Compaction'}
          example: {running: true, percent: 40}
    ConvergenceReply:
      description: The comparison status of every pair of owners.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Convergence'}
          example:
            node: n1
            converged: false
            oldest_proof_seconds: 312.5
            partitions: 1024
            pairs_total: 3072
            stale: 2
            unproven: 0
            pairs:
              - {partition: 0, a: n1, b: n3, proven_seconds_ago: 4.125, holds: true}
              - {partition: 0, a: n1, b: n4, proven_seconds_ago: 312.5, holds: false}
              - {partition: 0, a: n3, b: n4, proven_seconds_ago: 311.75, holds: false}
            unreachable: [n4]
            filling: 0
            hints: 120
            tombstones: 4
            verified_seconds_ago: 86400.5
            purge_blockers:
              - {node: n4, reason: peer unreachable}
    RepairReply:
      description: The last repair of every member.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Repair'}
          example:
            node: n1
            running: true
            pairs_done: 400
            pairs_total: 1024
            keys_shipped: 7
            bytes_shipped: 7168
            members:
              - {node: n1, id: 3, running: true, started: '2026-11-02T10:00:00.000Z', pairs_done: 200, pairs_total: 512, keys_shipped: 7, bytes_shipped: 7168, unreachable: []}
              - {node: n3, id: 1, running: true, started: '2026-11-02T10:00:00.004Z', pairs_done: 200, pairs_total: 512, keys_shipped: 0, bytes_shipped: 0, unreachable: [n4]}
            unreachable: [n4]
    RepairBegun:
      description: |
        The repair has been scheduled. The body has the initial status of each member that
        responded.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Repair'}
    ScrubReply:
      description: The latest scrub of every member.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Scrub'}
          example:
            node: n1
            members:
              - {node: n1, pass: 4, running: true, bytes_done: 268435456, bytes_total: 1073741824, damaged_files: 0, repairing: false, keys_lost: false, verified_seconds_ago: 86400.5}
              - {node: n2, pass: 1, running: false, bytes_done: 1073741824, bytes_total: 1073741824, damaged_files: 1, repairing: true, keys_lost: false, verified_seconds_ago: 17.25}
            unreachable: [n3]
    HealthReply:
      description: Get the cluster's current problems, with their start times and remedies.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Health'}
    HistoryReply:
      description: Get the last hour of client traffic, for the cluster and for each node.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/History'}
    EventsReply:
      description: List recent events, newest first.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Events'}
    TopReply:
      description: The busiest buckets, users, keys and partition keys.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Top'}
    ProbeReply:
      description: The probe succeeded.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Probe'}
          example: {status: ok, node: n1, version: 0.1.0}
    Metrics:
      description: All of the node's metrics, as text or, depending on `Accept`, as OpenMetrics or protobuf.
      headers:
        Vary:
          schema: {type: string}
        Content-Encoding:
          schema: {type: string}
      content:
        text/plain:
          schema: {type: string}
        application/openmetrics-text: {}
        application/vnd.google.protobuf: {}
    Document:
      description: OpenAPI 3.1.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
      content:
        application/yaml: {}
    Console:
      description: The page, or one of its files.
      headers:
        Content-Security-Policy: {$ref: '#/components/headers/ConsolePolicy'}
        Referrer-Policy: {$ref: '#/components/headers/NoReferrer'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        ETag: {$ref: '#/components/headers/FileETag'}
      content:
        text/html: {}
        text/css: {}
        text/plain: {}
        text/javascript: {}
        image/svg+xml: {}
    ConsoleUnchanged:
      description: The file matches If-None-Match.
      headers:
        Content-Security-Policy: {$ref: '#/components/headers/ConsolePolicy'}
        Referrer-Policy: {$ref: '#/components/headers/NoReferrer'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        ETag: {$ref: '#/components/headers/FileETag'}

    BadRequest:
      description: |
        The request is invalid and had no effect: `bad-bucket`, `bad-key`, `bad-parameter`,
        `bad-header`, `bad-context`, `bad-cursor`, `bad-body` or `invalid-request`.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/bad-parameter
            title: A query parameter is not valid
            status: 400
            detail: 'Invalid w="9": must be an integer from 1 to 3, the number of replicas.'
            retryable: false
            parameter: w
    KeyNotFound:
      description: |
        `key-not-found`: the key has no value. The response still has a context for a later
        write. If the key was deleted, the context covers the delete. The ETag lets a request
        with `wait` wait for the next change.
      headers:
        Vary: {$ref: '#/components/headers/OptionalVary'}
        ETag: {$ref: '#/components/headers/StateETag'}
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoRoute:
      description: '`no-such-resource`: there is no profile of this name.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchFile:
      description: '`no-such-resource`: the console has no such file.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchNode:
      description: |
        `no-such-node`: no member has this name or ID. For hint requests, no hints are stored
        for such a node either.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchTrace:
      description: |
        `no-such-resource`: this node has no trace with that name. Either no request arrived in
        time, newer traces have replaced it, or the name was never used.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TraceReply:
      description: The spans so far.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Trace'}
          example: {state: waiting, spans: []}
    BackupsReply:
      description: |
        The backups, oldest first and without their buckets.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Backups'}
    BackupReply:
      description: |
        The backup.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Backup'}
    LinksReply:
      description: The links, sorted by bucket.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Links'}
    LinkReply:
      description: The link's current state.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Link'}
    InvitationReply:
      description: The invitation.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Invitation'}
    NoSuchLink:
      description: '`link-not-found`: the bucket has no link.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    LinkConflict:
      description: |
        `link-conflict`: the state of one of the buckets does not allow the change, and `detail`
        explains why. `link-paused`: the link is paused at this site.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    BackupJobsReply:
      description: The jobs, oldest first. A node's list is cleared when it restarts.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BackupJobs'}
    BackupJobReply:
      description: The job's current state.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BackupJob'}
    NoSuchBackup:
      description: '`backup-not-found`: the backup, the bucket in the backup, or the job does not exist.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TargetRefused:
      description: |
        `target-not-allowed`: the target is not within `backup_targets`. `target-unusable`: the
        storage, the credentials or the key do not work.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    RepairRunning:
      description: '`repair-running`: this node is still running an earlier repair.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Precondition:
      description: |
        `precondition`: the cluster's state does not allow the change, and `detail` explains
        why. If a removal would lose data, the response lists the affected partitions. Nothing
        has changed.

        `revocation-incomplete`: a user, grant, password, token or certificate was revoked, but the
        members in `revocation.pending` may still accept it. See `POST /v1/revocations`.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/precondition
            title: The cluster does not allow this change now
            status: 409
            detail: 'n4 has the last replicas. 2 partitions would be left without an in-sync replica. Set "force": true to proceed anyway; data that no other replica has will be lost permanently. Nothing changed.'
            retryable: true
            lost_partitions: [17, 803]
    Buckets:
      description: The buckets, by name.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema:
            type: object
            required: [buckets]
            additionalProperties: false
            properties:
              buckets:
                type: array
                items: {$ref: '#/components/schemas/Bucket'}
              next: {type: string, description: 'Pass this as `after` to get the next page. Omitted on the last page. A page counts up to 10,000 buckets.'}
    BucketReply:
      description: A bucket.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Bucket'}
          example:
            name: cache
            declared: true
            incarnation: 1
            properties: {conflicts: lww, consistency: one, r: null, w: null, sloppy: true, ttl: 24h, max_siblings: null, max_value_bytes: null}
    BucketDropped:
      description: The bucket has been dropped, but some members have not confirmed the drop yet.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema:
            type: object
            required: [pending]
            additionalProperties: false
            properties:
              pending:
                type: array
                minItems: 1
                description: The names of the members that have not confirmed.
                items: {type: string}
          example: {pending: [n2]}
    Relayed:
      description: The member's response, as described under the route that was requested.
      headers:
        Cache-Control: {schema: {type: string}}
        X-Content-Type-Options: {schema: {type: string}}
      content:
        '*/*': {}
    AcceptedLoss:
      description: No keys are in doubt any more.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema:
            type: object
            required: [partitions]
            additionalProperties: false
            properties:
              partitions: {type: integer, minimum: 0, description: The number of partitions that were in doubt.}
              pending: {$ref: '#/components/schemas/PendingMembers'}
    BucketGone:
      description: The bucket is empty, and every member has confirmed it.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    ConflictsDiffer:
      description: |
        `conflicts-differ`: data written in the bucket's current `conflicts` mode cannot be read
        in the new mode, or that mode would reveal overwritten or expired values, or a bucket
        with keys would get another `partition_delimiter`.
        `feature-off`: some members run a release that does not support the
        mode. Nothing has changed.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Unauthenticated:
      description: |
        `unauthenticated`: the credentials are missing, wrong, expired or revoked, or they
        are in the URL. Nothing has changed.
      headers:
        WWW-Authenticate: {required: true, schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Forbidden:
      description: |
        `forbidden`: the caller's grants do not allow the request, whether or not the key
        exists. `tls-required`: the request used plain HTTP. `cross-origin`: a browser sent the
        request for a page whose origin is not in `cors_origins`, or a page of another origin
        sent a password or tried to start a session. `unknown-host`: the request's host name is not
        in `host_names`. Nothing has changed.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TooManyTries:
      description: |
        `too-many-tries`: there have been too many recent failed authentication attempts from
        this address or for this user.
      headers:
        Retry-After: {required: true, schema: {type: integer}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchRecord:
      description: '`no-such-resource`: the user, grant or token does not exist on this node.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    SessionReply:
      description: The caller's identity and rights.
      headers:
        Set-Cookie: {description: Set when signing in or out., schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Session'}
    SpreadReply:
      description: The change is in effect on all members except those in `pending`.
      headers:
        Set-Cookie: {description: Set when signing in or out., schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Spread'}
    UserReply:
      description: The updated user.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/User'}
    UsersReply:
      description: |
        The users, by name.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Users'}
    TokenReply:
      description: |
        The new token.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Token'}
    TokensReply:
      description: The tokens, oldest first. Expired tokens are listed for a week.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Tokens'}
    RevocationsReply:
      description: |
        The revoked certificates.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Revocations'}
    KeyringReply:
      description: |
        The gossip keys, the primary first.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Keyring'}
    NotAcceptable:
      description: |
        `not-acceptable`: the key has siblings, and `Accept` allows neither JSON nor
        multipart/mixed.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Changes:
      description: |
        An endless stream of events. The schema `FeedEvent` describes each of them. The stream
        has one event per line unless the request has `Accept: text/event-stream`.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
        X-Accel-Buffering:
          description: Makes nginx pass on each event at once.
          required: true
          schema: {type: string, const: 'no'}
      content:
        text/event-stream:
          schema: {$ref: '#/components/schemas/FeedEvent'}
        application/x-ndjson: {}
    ChangesNotAcceptable:
      description: '`not-acceptable`: `Accept` allows neither newline-delimited JSON nor server-sent events.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoIndex:
      description: '`index-not-found`: the bucket has no index with this name.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoChangeFeed:
      description: '`no-change-feed`: the bucket does not have the property `changes`.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    CursorExpired:
      description: |
        `cursor-expired`: the feed cannot continue from this cursor without missing changes, for
        example because the cursor is older than the bucket's `changes`, or the bucket was
        dropped. Start over without a cursor.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    KeysNotAcceptable:
      description: '`not-acceptable`: `Accept` allows neither JSON nor newline-delimited JSON, or asks for a stream with `partial` or `cursor`.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Conflict:
      description: |
        `too-many-siblings` or `siblings-too-large`: the key cannot store another concurrent
        value. `stamp-in-future`: with `conflicts=lww`, the key has a value whose timestamp is
        more than 24 hours ahead of the coordinator's clock. Nothing was written. Read the key
        and write with the context from that read.

        `outcome-forgotten`: with `conflicts=linearizable`, an earlier attempt may have been
        applied, but the key no longer remembers it. This attempt changed nothing. `result-lost`: an
        earlier attempt was applied, but the document that it left has been replaced. Do not repeat
        the write.

        `attempt-refused`: the attempt has missed the window in its `Starling-Attempt` header, and
        changed nothing. Send it again with a new window. `hedge-refused`: attempts must not race in
        `linearizable` and `redis` buckets. Wait for the other attempt.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Unfit:
      description: |
        `value-does-not-fit`: the value is not valid for the bucket's `conflicts` mode, and
        `detail` explains why. This includes a put to a counter bucket and an increment in any
        other bucket. `counter-out-of-range`: the sum would exceed a 64-bit integer or 400
        digits. `idempotency-key-reused`: a different write of this map has been applied with
        the same `Idempotency-Key`, or an earlier attempt of this linearizable write has failed.
        `bucket-dropped`: the bucket must be declared or restored first.
        `quota-exceeded`: the write would grow a bucket that has reached its `max_bytes`, or an
        undeclared bucket after all of them have reached the setting `undeclared_max_bytes`.
        Such writes succeed again once data has been deleted.
        Nothing was written, unless `maybe_applied` says that the write overlapped the drop.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/value-does-not-fit
            title: The value is not valid for the bucket's mode
            status: 422
            detail: 'The value is not valid for a bucket with conflicts=counter: a counter takes increments, and deletes that reset it. Nothing was written.'
            retryable: false
    LengthRequired:
      description: '`length-required`: an HTTP/1.0 request without a Content-Length. Nothing was written.'
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    ConditionFailed:
      description: |
        `context-not-visible`: no reachable replica has all the writes covered by the read's
        context. `condition-failed`: the key in a linearizable bucket does not meet the
        request's condition, and no attempt with this `Idempotency-Key` was applied.
        `map-changed`: the map of a put was deleted or has expired since the read, or is large and
        has changed.
        Or a write cannot remove or set a counter, because the increments that its context covers
        have been folded into one sum with later increments. Or the context of a removal may cover
        only the discarded duplicate of a retried edit.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        ETag: {$ref: '#/components/headers/Version'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TooLarge:
      description: '`value-too-large`: the value or the batch body exceeds the size limit. `map-too-large`: the map would exceed its limits. `too-many-index-entries`: the index entries of the value would exceed 10 MiB, or too many stored keys do so for a query. Nothing was written.'
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    PatchType:
      description: '`unsupported-patch-type`: JSON Patch (RFC 6902) is not supported. Nothing was written.'
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Accept-Patch: {description: The supported media types., schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Internal:
      description: |
        `internal` or `replica-corrupt`: the node failed; see its log for details. For a write,
        `maybe_applied` indicates whether it may have been applied.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Unavailable:
      description: |
        The node, or too many replicas, cannot serve the request at the moment:
        `quorum-not-reached`, `hints-full`, `overloaded`, `not-ready`, `ring-changing`,
        `unreachable`, `outcome-unknown`, `canceled`, `bucket-dropping`,
        `counter-busy`, `contended`, `in-doubt`, `too-many-waiters`, `too-many-streams`,
        `feed-unavailable`, `index-not-ready`. `maybe_applied` indicates whether a write may still
        have been applied.

        `too-many-waiters`: the node has reached its limit of requests with `wait` and change
        feeds together, which is three quarters of `max_connections`.

        `too-many-streams`: the node has reached its limit of change feeds.

        Users, and the buckets of each user, share these limits equally. To make room for a request
        within its share, a node ends another wait early, or another feed with `too-many-streams`.

        `overloaded`: the node has reached another limit, or it is saturated and the request has
        waited half of its timeout for the share of its user and bucket.

        `feed-unavailable`: the node is cut off from the other members or behind them, or not
        every member has enabled the bucket's change feed yet.

        `counter-busy`: a map or counter has 8,192 unsettled writes with an `Idempotency-Key`.
        It accepts more once a majority of its owners is reachable.

        `unreachable` also means that a write to a map or counter reached no copy of the data
        that it must remove.

        `overloaded`: the node has reached its limit of concurrent requests or of in-flight
        bytes. If the body's length is known, the request is rejected before the body is read.
        The connection is closed if the body is larger than 4 KiB or of unknown length. At the
        connection limit, a new connection replaces the one that has been idle longest. If none
        is idle, a key request on the new connection gets this error, while any other request is
        served. The connection is then closed.
      headers:
        Starling-Partial-Read: {$ref: '#/components/headers/PartialRead'}
        X-Starling-Context:
          description: Present beside `Starling-Partial-Read`. A put with this context replaces nothing.
          schema: {type: string, enum: [none]}
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/quorum-not-reached
            title: Too few replicas responded
            status: 503
            detail: '1 of 2 required replicas acknowledged the write. n3: peer unreachable. n4: peer unreachable. The write may have been applied on some replicas, in which case it will reach the others. Read the key to check, or retry with the same Idempotency-Key.'
            retryable: true
            maybe_applied: true
            required: 2
            received: 1
            replicas:
              - {node: n3, error: peer unreachable}
              - {node: n4, error: peer unreachable}
    Deadline:
      description: |
        `deadline-exceeded`. `maybe_applied` indicates whether a write may still have been
        applied. The response is sent within 100 ms of the deadline even if the node is stuck,
        in which case it then closes the connection.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    DiskFull:
      description: |
        `disk-full`: too many owners have full disks. Deletes are still accepted for a while
        after puts are rejected, and they free space. `maybe_applied` indicates whether the
        write may still have been applied.
      headers:
        Starling-Time: {$ref: '#/components/headers/Time'}
        Starling-Hedge: {$ref: '#/components/headers/Hedge'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}

  schemas:
    PendingMembers:
      type: array
      description: |
        The members that have not confirmed the change. Each receives it within seconds of
        reaching another member.
      items: {type: string}
    Spread:
      # Generated from admin.Propagation.
      type: object
      additionalProperties: false
      properties:
        pending: {$ref: '#/components/schemas/PendingMembers', description: '`pending` names the members that have not confirmed the change. Each of them receives it within seconds of reaching another member. All other members already enforce it.'}
    Grant:
      # Generated from admin.Grant.
      type: object
      required: [right]
      additionalProperties: false
      properties:
        right: {type: string, enum: [read, write, delete, list, script, operate, backup, admin], description: '`script` allows Redis scripts on a key. Each command in a script also needs its own rights. `operate` gives access to status, metrics, hints and repair, but not to keys or values. `backup` allows taking and listing backups, but not verifying, pruning or restoring them. `admin` allows every operation.'}
        bucket: {type: string, description: '`bucket` is a bucket name, or a name prefix followed by "*". It is not allowed with `operate`, `backup` and `admin`.'}
        prefix: {type: string, description: '`prefix` limits the right to the keys that begin with it.', maxLength: 256}
    Grants:
      type: object
      required: [grants]
      additionalProperties: false
      properties:
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
    User:
      # Generated from admin.User.
      type: object
      required: [name, has_password, grants]
      additionalProperties: false
      properties:
        name: {type: string}
        has_password: {type: boolean}
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
        pending: {$ref: '#/components/schemas/PendingMembers', description: '`pending` names the members that have not confirmed the change. Each of them receives it within seconds of reaching another member. All other members already enforce it.'}
    Users:
      # Generated from admin.UsersDocument.
      type: object
      required: [users]
      additionalProperties: false
      properties:
        users: {type: array, items: {$ref: '#/components/schemas/User'}}
    Token:
      # Generated from admin.Token.
      type: object
      required: [id, user, created, expires]
      additionalProperties: false
      properties:
        id: {type: string, description: '`id` identifies the token in listings, revocations and the audit log. It is not secret.'}
        user: {type: string}
        note: {type: string}
        created: {type: string, format: date-time}
        expires: {type: string, format: date-time}
        access_key: {type: boolean, description: '`access_key` is true if the token signs requests to the DynamoDB API. Its `id` is then the access key `id`, and its secret is the secret access key. It is not valid as a bearer token.'}
        token: {type: string, description: '`token` is the bearer token itself. It is set only in the response that creates the token.'}
        pending: {$ref: '#/components/schemas/PendingMembers', description: '`pending` names the members that have not confirmed the change. Each of them receives it within seconds of reaching another member. All other members already enforce it.'}
    Backups:
      # Generated from admin.Backups.
      type: object
      required: [backups]
      additionalProperties: false
      properties:
        backups: {type: array, items: {$ref: '#/components/schemas/Backup'}}
    Backup:
      # Generated from admin.Backup.
      type: object
      required: [id, state, cluster, node, scheduled, missed_at_once, keys, stored_bytes, new_bytes]
      additionalProperties: false
      properties:
        id: {type: string, description: '`id` identifies the backup. IDs sort by start time.'}
        state: {type: string, enum: [complete, damaged, unfinished, unreadable], description: '`complete`: The backup has finished, and no damage has been found. `damaged`: A file that the backup needs was found to be missing or damaged. `unfinished`: The backup is still running, or was interrupted. `unreadable`: The manifest cannot be read, so only the ID is known.'}
        error: {type: string, description: '`error` explains why the backup ended early, is damaged or cannot be read.'}
        unlisted: {type: boolean, description: '`unlisted` reports that the storage''s listing omits the backup, which was found by its name. It can be restored, but the target rejects new backups and prunes.'}
        cluster: {type: string, description: '`cluster` is the ID of the cluster that was backed up. `node` is the name of the member that took the backup.'}
        node: {type: string, description: '`cluster` is the ID of the cluster that was backed up. `node` is the name of the member that took the backup.'}
        scheduled: {type: boolean}
        began: {type: string, format: date-time}
        instant: {type: string, format: date-time, description: '`instant` is the time whose state the backup holds, by the clock of its node. It is absent if the backup is unfinished, or is not of one instant because a member ran an earlier release.'}
        updated: {type: string, format: date-time, description: '`updated` is the time of completion or, for an unfinished backup, of the last checkpoint.'}
        only: {type: array, description: '`only` lists the buckets that were requested. It is omitted for a backup of the whole cluster.', items: {type: string}}
        key_id: {type: string, description: '`key_id` identifies the encryption key, if the backup is encrypted. It is not secret.'}
        missed: {type: array, description: '`missed` lists the members that were unavailable during part of the backup, and `missed_at_once` is the largest number that were unavailable at the same time. The backup contains every write that was stored on more than `missed_at_once` nodes when it began.', items: {type: string}}
        missed_at_once: {type: integer, description: '`missed` lists the members that were unavailable during part of the backup, and `missed_at_once` is the largest number that were unavailable at the same time. The backup contains every write that was stored on more than `missed_at_once` nodes when it began.'}
        keys: {type: integer, description: '`keys` is the number of keys, excluding deleted keys. `stored_bytes` is the total size of the backup''s part files. `new_bytes` is the size of the parts that it did not reuse from an earlier backup.'}
        stored_bytes: {type: integer, description: '`keys` is the number of keys, excluding deleted keys. `stored_bytes` is the total size of the backup''s part files. `new_bytes` is the size of the parts that it did not reuse from an earlier backup.'}
        new_bytes: {type: integer, description: '`keys` is the number of keys, excluding deleted keys. `stored_bytes` is the total size of the backup''s part files. `new_bytes` is the size of the parts that it did not reuse from an earlier backup.'}
        partitions_in_doubt: {type: integer, description: '`partitions_in_doubt` counts the partitions, and `keys_in_doubt` the further keys, whose latest writes the cluster may have lost before the backup read them.'}
        keys_in_doubt: {type: integer, description: '`partitions_in_doubt` counts the partitions, and `keys_in_doubt` the further keys, whose latest writes the cluster may have lost before the backup read them.'}
        buckets:
          type: array
          description: '`buckets` is sorted by name. A list of backups omits it.'
          items:
            type: object
            required: [name, conflicts, keys, bytes]
            additionalProperties: false
            properties:
              name: {type: string}
              conflicts: {type: string}
              keys: {type: integer}
              bytes: {type: integer, description: '`bytes` is the size before compression.'}
    BackupRequest:
      # Generated from admin.BackupRequest.
      type: object
      required: [kind]
      additionalProperties: false
      properties:
        kind: {type: string, enum: [create, verify, prune, restore]}
        target: {type: string, description: '`target` is a directory on the node or a location of the form s3://BUCKET/PREFIX. It must lie within the node''s backup_targets setting. It is required for `prune`. Otherwise the default is the first target in that setting.'}
        backup: {type: string, description: '`backup` is the ID of the backup to restore (default: the latest), verify (default: all) or prune. For `create` it names an interrupted backup to resume, which must exist in the target.'}
        at: {type: string, format: date-time, description: '`at` selects, for a restore, the latest backup whose instant is not after this time. A backup without an instant must have finished by then.'}
        buckets: {type: array, description: '`buckets` lists the buckets to back up or restore. If it is omitted, all buckets are included. An entry of the form NAME=NEW restores a bucket under a new name.', items: {type: string}}
        prefix: {type: string, description: '`prefix`, if set, limits a restore to the keys that start with it. No other key is written or deleted, and a bucket that is in use keeps its properties. It must be 1 to 1280 bytes of UTF-8, so that an unset variable cannot select all keys.', minLength: 1}
        full: {type: boolean, description: '`full` creates a backup that reuses no data from earlier backups.'}
        undelete: {type: boolean, description: 'By default, a restore writes the keys that the cluster has lost. If the backup comes from another bucket or cluster, it writes all keys of which the cluster has no record, and merges counters, maps, sets and hashes. `undelete` also restores deleted keys. `overwrite` replaces the values that differ, instead of keeping or merging them. `rewind` implies both, and additionally deletes keys that are not in the backup.'}
        overwrite: {type: boolean, description: 'By default, a restore writes the keys that the cluster has lost. If the backup comes from another bucket or cluster, it writes all keys of which the cluster has no record, and merges counters, maps, sets and hashes. `undelete` also restores deleted keys. `overwrite` replaces the values that differ, instead of keeping or merging them. `rewind` implies both, and additionally deletes keys that are not in the backup.'}
        rewind: {type: boolean, description: 'By default, a restore writes the keys that the cluster has lost. If the backup comes from another bucket or cluster, it writes all keys of which the cluster has no record, and merges counters, maps, sets and hashes. `undelete` also restores deleted keys. `overwrite` replaces the values that differ, instead of keeping or merging them. `rewind` implies both, and additionally deletes keys that are not in the backup.'}
        users: {type: boolean, description: '`users` makes a restore also add the users of the backup that the cluster has no record of. It requires credentials at every security level.'}
        keep: {type: integer, description: 'A prune keeps this cluster''s latest `keep` intact backups (at least one) of each set of buckets, plus all backups younger than `keep_seconds`. If both are 0, it keeps every backup.', maximum: 2147483647, minimum: 0}
        keep_seconds: {type: integer, description: 'A prune keeps this cluster''s latest `keep` intact backups (at least one) of each set of buckets, plus all backups younger than `keep_seconds`. If both are 0, it keeps every backup.', maximum: 2147483647, minimum: 0}
        cluster: {type: string, description: '`cluster` makes a prune apply `keep` and `keep_seconds` to the backups of another cluster. It is that cluster''s ID, or at least its first 8 digits.'}
        dry_run: {type: boolean, description: '`dry_run` makes a restore or prune report what it would do without changing anything.'}
    SiteURLs:
      type: array
      maxItems: 16
      items: {type: string}
      description: |
        The base URLs at which the other site reaches this one, without a path. The default is
        the advertised addresses of the current members.
    Invitation:
      # Generated from admin.InvitationDocument.
      type: object
      required: [invitation]
      additionalProperties: false
      properties:
        invitation: {type: string, description: '`invitation` contains a secret. Give it only to the administrator of the other cluster.'}
    SiteName:
      type: string
      pattern: '^[A-Za-z0-9._-]{0,32}$'
      description: The name of this site. The default is its current name, or else the first 8 characters of the cluster's ID.
    SiteChoice:
      type: object
      additionalProperties: false
      properties:
        site: {type: string, description: The name or ID of one other site. The default is all sites.}
    LinkVerification:
      type: object
      required: [compared_keys, differences]
      additionalProperties: false
      properties:
        cursor: {type: string, description: Continues the verification. Omitted in the last response.}
        compared_keys: {type: integer, format: int64, description: The keys that this request compared. A verification compares each key in both directions for each other site.}
        differing_properties: {type: array, items: {$ref: '#/components/schemas/LinkProperty'}, description: Only in the last response.}
        differences:
          type: array
          description: The keys of which one site lacks a write or a delete that the other site has.
          items:
            type: object
            required: [bucket, key, site, at_peer, delayed]
            additionalProperties: false
            properties:
              bucket: {type: string}
              key: {type: string}
              key_encoding: {type: string, enum: [base64], description: Present if the key is not valid UTF-8.}
              site: {type: string, description: The name of the other site.}
              at_peer: {type: boolean, description: 'True if the other site lacks the write, and false if this site does.'}
              delayed: {type: boolean, description: 'True if the link has not reached the write yet, so it may still deliver it.'}
    Links:
      # Generated from admin.LinksDocument.
      type: object
      required: [links]
      additionalProperties: false
      properties:
        links: {type: array, items: {$ref: '#/components/schemas/Link'}}
    Link:
      # Generated from admin.Link.
      type: object
      required: [id, own_site, state, lag_seconds, lag_keys, compared_keys, total_keys]
      additionalProperties: false
      properties:
        id: {type: string, description: '`id` identifies the link at this site in logs and in the reasons of purge blockers.'}
        own_site: {type: string, description: '`own_site` is the name of this site. `site` is the name of the other site, and `site_id` is the ID of the link there. Both are empty in the states `waiting` and `alone`. Either can be passed to the calls that take a site.'}
        site: {type: string, description: '`own_site` is the name of this site. `site` is the name of the other site, and `site_id` is the ID of the link there. Both are omitted in the states `waiting` and `alone`. Either can be passed to the calls that take a site.'}
        site_id: {type: string, description: '`own_site` is the name of this site. `site` is the name of the other site, and `site_id` is the ID of the link there. Both are omitted in the states `waiting` and `alone`. Either can be passed to the calls that take a site.'}
        bucket: {type: string, description: '`bucket` and `error` are omitted unless the caller is an admin, because they reveal names.'}
        state: {type: string, enum: [waiting, alone, copying, following, blocked, disconnected, paused, peer-paused, rejected], description: '`waiting` means that the invitation for a new site has not been accepted yet. `alone` means that all other sites have been removed, and no new site is invited. `copying` means that the site compares all keys with the other site and copies those that differ. It also follows new changes during the copy. `following` is the normal state. `blocked` means that a key cannot be read at the other site, or cannot be stored at this one. Later changes may wait behind it. `disconnected` means that the other site cannot be reached, or cannot serve its changes. `paused` and `peer-paused` mean that an administrator has paused the link at this site, or at the other site. `rejected` means that the other site does not accept this site''s credential, for example because it has removed this site or the link, or dropped the bucket.'}
        error: {type: string, description: '`bucket` and `error` are omitted unless the caller is an admin, because they reveal names.'}
        inviting: {type: boolean, description: '`inviting` is true while this site has issued an invitation that has not been accepted.'}
        invitation_expired: {type: boolean, description: '`invitation_expired` is true if that invitation can no longer be accepted.'}
        needs_renewal: {type: boolean, description: '`needs_renewal` is true if this site has security enabled, but the link was established without credentials, or reaches the other site over plain HTTP. An admin should check that site''s identity, and renew or remove the link.'}
        peer_cluster: {type: string, description: '`peer_cluster` is the ID of the other cluster, and `peer_urls` are its addresses.'}
        peer_urls: {type: array, description: '`peer_cluster` is the ID of the other cluster, and `peer_urls` are its addresses.', items: {type: string}}
        pullers: {type: array, description: '`pullers` names the member that pulls each shard of the keys.', items: {type: string}}
        lag_seconds: {type: number, description: '`lag_seconds` is the age of the oldest change that this site may lack, not counting the keys that it has yet to copy. It includes any difference between the sites'' clocks, and grows while the link is down.'}
        lag_keys: {type: integer, format: int64, description: '`lag_keys` estimates the changes that the other site has reported, and this site has yet to merge.'}
        through: {type: string, format: date-time, description: '`through` is a time, by the other site''s clock, before which all writes that a strict quorum acknowledged there have been merged here. It is omitted until the first copy is complete.'}
        compared_keys: {type: integer, format: int64, description: '`compared_keys` is the progress of the current or last copy, out of about `total_keys`. It also counts deleted and changed keys, so it can exceed `total_keys`. `total_keys` is 0 if it is unknown.'}
        total_keys: {type: integer, format: int64, description: '`compared_keys` is the progress of the current or last copy, out of about `total_keys`. It also counts deleted and changed keys, so it can exceed `total_keys`. `total_keys` is 0 if it is unknown.'}
        differing_properties: {type: array, description: '`differing_properties` compares the bucket with the other site''s latest report. A link does not copy properties.', items: {$ref: '#/components/schemas/LinkProperty'}}
    LinkProperty:
      description: A property of the bucket that differs from the other site's latest report. A default is shown as `unset`.
      # Generated from admin.LinkProperty.
      type: object
      required: [name, site, value, peer_value]
      additionalProperties: false
      properties:
        name: {type: string}
        site: {type: string, description: '`site` names the other site.'}
        value: {type: string, description: '`value` and `peer_value` are the values at this site and at the other, or "unset" for the default.'}
        peer_value: {type: string, description: '`value` and `peer_value` are the values at this site and at the other, or "unset" for the default.'}
    BackupJobs:
      # Generated from admin.BackupJobs.
      type: object
      required: [jobs]
      additionalProperties: false
      properties:
        jobs: {type: array, items: {$ref: '#/components/schemas/BackupJob'}}
        unreachable: {type: array, description: '`unreachable` names the members that did not respond.', items: {type: string}}
    BackupJob:
      # Generated from admin.BackupJob.
      type: object
      required: [id, node, request, state, done, total, keys, read_bytes, fetched_bytes, sent_bytes]
      additionalProperties: false
      properties:
        id: {type: string}
        node: {type: string}
        request: {$ref: '#/components/schemas/BackupRequest'}
        state: {type: string, enum: [running, done, failed, canceled, interrupted], description: '`interrupted`: The job''s node stopped or does not respond.'}
        scheduled: {type: boolean, description: '`scheduled` is true if the backup schedule started the job.'}
        error: {type: string, description: '`error` explains why the job failed. While the job is running, it is the error that is being retried, if any.'}
        backup: {type: string, description: '`backup` is the ID of the backup being created or restored. It is omitted until the ID is known.'}
        instant: {type: string, format: date-time, description: '`instant` is the instant of that backup, once it is known.'}
        done: {type: integer, description: '`done` is the number of completed steps, out of `total`.'}
        total: {type: integer, description: '`done` is the number of completed steps, out of `total`.'}
        keys: {type: integer, description: '`keys` is the number of objects stored, verified or restored so far.'}
        read_bytes: {type: integer, description: '`read_bytes` is the amount of data read from the members'' stores. `fetched_bytes` and `sent_bytes` are the amounts downloaded from and uploaded to the target.'}
        fetched_bytes: {type: integer, description: '`read_bytes` is the amount of data read from the members'' stores. `fetched_bytes` and `sent_bytes` are the amounts downloaded from and uploaded to the target.'}
        sent_bytes: {type: integer, description: '`read_bytes` is the amount of data read from the members'' stores. `fetched_bytes` and `sent_bytes` are the amounts downloaded from and uploaded to the target.'}
        total_keys: {type: integer, description: '`total_keys` is the number of keys that the backup has in the buckets of a restore. When the job has ended, each of them is counted in `keys` or in exactly one of the next six fields. With a prefix, it counts the matching keys in the files that the job has read.'}
        merged: {type: integer, description: '`merged` counts the keys whose value was combined with the value in the backup.'}
        equal: {type: integer, description: '`equal` counts the keys that already had the backup''s value, or had been merged with it before. `kept` counts the keys that kept a different value, and `left_deleted` those that remained deleted.'}
        kept: {type: integer, description: '`equal` counts the keys that already had the backup''s value, or had been merged with it before. `kept` counts the keys that kept a different value, and `left_deleted` those that remained deleted.'}
        left_deleted: {type: integer, description: '`equal` counts the keys that already had the backup''s value, or had been merged with it before. `kept` counts the keys that kept a different value, and `left_deleted` those that remained deleted.'}
        expired: {type: integer, description: '`expired` counts the keys that have no live value in the backup.'}
        failed: {type: integer, description: '`failed` counts the keys that were in damaged files or failed buckets, that the job did not reach, or whose merged number would overflow 64 bits.'}
        deleted: {type: integer, description: '`deleted` counts the keys that a rewind deleted because the backup has no live value for them.'}
        in_doubt: {type: integer, description: '`in_doubt` counts the restored and merged keys that the backup marks as in doubt.'}
        users:
          type: object
          description: '`users` is set once a restore has restored the users.'
          additionalProperties: false
          properties:
            added:
              type: array
              items:
                type: object
                required: [name]
                additionalProperties: false
                properties:
                  name: {type: string}
                  grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
                  password: {type: boolean, description: '`password` is true if the user''s password was restored. `tokens` holds the IDs of its tokens.'}
                  tokens: {type: array, description: '`password` is true if the user''s password was restored. `tokens` holds the IDs of its tokens.', items: {type: string}}
            existing: {type: array, description: '`existing` names the users that the cluster already has, and `removed` those that it has removed. The restore changed neither.', items: {type: string}}
            removed: {type: array, description: '`existing` names the users that the cluster already has, and `removed` those that it has removed. The restore changed neither.', items: {type: string}}
            revoked_users: {type: array, description: '`revoked_users` names the users that had been removed from the backup''s cluster, and `revoked_certificates` holds the fingerprints that it had revoked. They are now revoked here too.', items: {type: string}}
            revoked_certificates: {type: array, description: '`revoked_users` names the users that had been removed from the backup''s cluster, and `revoked_certificates` holds the fingerprints that it had revoked. They are now revoked here too.', items: {type: string}}
            not_revoked: {type: array, description: '`not_revoked` names the users that had been removed from the backup''s cluster, but exist in this one. They keep their access. `admin` is the usual case, because every cluster starts with it.', items: {type: string}}
        pruned: {type: array, description: 'For a prune, `pruned` lists the IDs of the removed backups, and `freed_bytes` is the size of the deleted parts. It is 0 if the storage keeps them as old versions.', items: {type: string}}
        freed_bytes: {type: integer, description: 'For a prune, `pruned` lists the IDs of the removed backups, and `freed_bytes` is the size of the deleted parts. It is 0 if the storage keeps them as old versions.'}
        notes: {type: array, description: '`notes` holds the first 100 messages for the operator, for example about damaged files, skipped buckets or unavailable members.', items: {type: string}, maxItems: 100}
    Tokens:
      # Generated from admin.TokensDocument.
      type: object
      required: [tokens]
      additionalProperties: false
      properties:
        tokens: {type: array, items: {$ref: '#/components/schemas/Token'}}
    Session:
      # Generated from admin.Session.
      type: object
      required: [security, grants, age_seconds]
      additionalProperties: false
      properties:
        security: {type: string, enum: ["off", accept, prefer, require], description: '`security` is the node''s security level: "off", "accept", "prefer" or "require".'}
        user: {type: string, description: '`user` is omitted if the caller sent no credentials. Such callers are rejected only at the level "require".'}
        method: {type: string, enum: [token, password, certificate, session], description: '`method` is the authentication method: "token", "password", "certificate" or "session".'}
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
        expires: {type: string, format: date-time, description: '`expires` is the expiry time of the token or session.'}
        age_seconds: {type: integer, description: '`age_seconds` is the time since the node last synchronized its users and revocations with a majority of the members.'}
    Revocation:
      # Generated from admin.Revocation.
      type: object
      required: [fingerprint, revoked]
      additionalProperties: false
      properties:
        fingerprint: {type: string, description: '`fingerprint` is the SHA-256 of the public key, 64 hex digits.'}
        revoked: {type: string, format: date-time}
    Revocations:
      # Generated from admin.RevocationsDocument.
      type: object
      required: [revocations]
      additionalProperties: false
      properties:
        revocations: {type: array, items: {$ref: '#/components/schemas/Revocation'}}
    GossipKey:
      # Generated from admin.GossipKey.
      type: object
      required: [id, created, primary]
      additionalProperties: false
      properties:
        id: {type: string}
        created: {type: string, format: date-time}
        primary: {type: boolean, description: '`primary` is set for the key that encrypts outgoing messages. The other keys are used only to decrypt.'}
    Keyring:
      # Generated from admin.Keyring.
      type: object
      required: [keys]
      additionalProperties: false
      properties:
        keys: {type: array, items: {$ref: '#/components/schemas/GossipKey'}}
        pending: {$ref: '#/components/schemas/PendingMembers', description: '`pending` names the members that have not confirmed the change. Each of them receives it within seconds of reaching another member. All other members already enforce it.'}
    Bucket:
      type: object
      required: [name, declared, incarnation, properties]
      additionalProperties: false
      properties:
        name: {type: string}
        declared: {type: boolean, description: 'Whether the bucket has been declared. If not, it has the default properties.'}
        refuses_writes: {type: boolean, description: 'True if the bucket was declared and then dropped, and must be declared or restored before it is written.'}
        incarnation: {type: integer, minimum: 0, description: 'Increases each time the bucket is dropped, becomes linearizable or changes its partition delimiter.'}
        linked_sites: {type: array, items: {type: string}, description: The names of the other sites that the bucket is linked with. Writes and deletes also reach them.}
        properties: {$ref: '#/components/schemas/BucketProperties'}
        pending:
          type: array
          description: The names of the members that have not confirmed the change. Omitted if every member has confirmed it.
          items: {type: string}
        quota: {$ref: '#/components/schemas/BucketQuota', description: 'Present in the responses to GET, if there is a quota and the caller may list the whole bucket. It needs no `count`.'}
        usage:
          type: object
          description: |
            The size of one replica of the bucket before compression, if it was counted.
          required: [keys, bytes, live_bytes, estimated]
          additionalProperties: false
          properties:
            keys: {type: integer, minimum: 0, description: The number of keys that are neither deleted nor expired.}
            bytes:
              type: integer
              minimum: 0
              description: |
                What the bucket stores. Besides the live data, this includes losing and expired
                values, tombstones, metadata, indexes, histories, the idempotency records of edits,
                and the journal of the change feed. Hints and data that awaits compaction are
                excluded.
            live_bytes: {type: integer, minimum: 0, description: 'The size of the keys and values that reads return, including siblings.'}
            estimated: {type: boolean, description: Whether the numbers were extrapolated from a sample.}
            largest_partition_keys:
              type: object
              description: |
                The ten largest partition keys by each measure, in descending order. Present only
                for admins, with `count=exact`, if the bucket has a partition delimiter and data.
              required: [by_bytes, by_keys]
              additionalProperties: false
              properties:
                by_bytes: {type: array, items: {$ref: '#/components/schemas/PartitionKeyUsage'}}
                by_keys: {type: array, items: {$ref: '#/components/schemas/PartitionKeyUsage'}}
    PartitionKeyUsage:
      # Generated from client.PartitionKeyUsage.
      type: object
      required: [key, keys, bytes]
      additionalProperties: false
      properties:
        key: {type: string, description: '`key` is the partition key followed by the delimiter, or a whole key that lacks the delimiter. `key_encoding` is "base64" if it is not valid UTF-8.'}
        key_encoding: {type: string, enum: [base64], description: '`key` is the partition key followed by the delimiter, or a whole key that lacks the delimiter. `key_encoding` is "base64" if it is not valid UTF-8.'}
        keys: {type: integer, description: '`keys` is the number of keys that are neither deleted nor expired. `bytes` is what their rows store, without idempotency records and the journal.', minimum: 0}
        bytes: {type: integer, description: '`keys` is the number of keys that are neither deleted nor expired. `bytes` is what their rows store, without idempotency records and the journal.', minimum: 0}
    BucketQuota:
      description: The use of the quota that applies to a bucket.
      # Generated from client.BucketQuota.
      type: object
      required: [max_bytes, used_bytes]
      additionalProperties: false
      properties:
        max_bytes: {type: integer, format: int64, minimum: 1}
        used_bytes: {type: integer, format: int64, description: '`used_bytes` is the size of the live keys, their values and their index entries, before compression. It is about a second old.', minimum: 0}
        index_bytes: {type: integer, format: int64, description: '`index_bytes` is the part of `used_bytes` that the index entries take.', minimum: 0}
        needed_bytes: {type: integer, format: int64, description: '`needed_bytes` is the lowest quota at which the builds of all paused indexes start. It is omitted if no index waits for the quota.', minimum: 1}
        bookkeeping_bytes: {type: integer, format: int64, description: '`bookkeeping_bytes` is the size of all else that one replica stores, such as tombstones, expired values and records of retries. It does not count towards the quota.', minimum: 0}
        max_bookkeeping_bytes: {type: integer, format: int64, description: '`max_bookkeeping_bytes` is the separate limit on `bookkeeping_bytes`.', minimum: 0}
        shared: {type: boolean, description: '`shared` is true for an undeclared bucket. The numbers then describe all undeclared buckets together.'}
        counting: {type: boolean, description: '`counting` is true while the node reads the data that is older than the quota. `used_bytes` may then be too low.'}
    BucketProperties:
      type: object
      description: A bucket's properties. Null selects the default.
      additionalProperties: false
      properties:
        conflicts:
          type: [string, 'null']
          enum: [siblings, lww, counter, redis, linearizable, map, null]
          description: |
            How concurrent writes to a key are resolved: all are kept for the client to resolve,
            the newest wins, or they are merged. The default is `siblings`.
        consistency:
          type: [string, 'null']
          enum: [one, two, three, quorum, all, null]
          description: The consistency level of requests that do not specify one. The default is `quorum`.
        r: {type: [integer, 'null'], minimum: 1, maximum: 7, description: 'The number of replicas, up to N, that must respond to a read that specifies neither `consistency` nor `r`. Overrides the bucket''s `consistency`.'}
        w: {type: [integer, 'null'], minimum: 1, maximum: 7, description: 'Like `r`, for the acknowledgements of a write.'}
        sloppy:
          type: [boolean, 'null']
          description: |
            Whether fallback nodes may be used in place of owners that are down. Applies to
            requests without a `sloppy` parameter and to all Redis commands. The default is
            false if `conflicts` is `redis` or `linearizable`, and true otherwise.
            Responses contain the effective value.
        ttl: {type: [string, 'null'], description: 'The TTL of values that are written without one, from 1s to 3650d. If null, they never expire.', example: 24h}
        max_siblings: {type: [integer, 'null'], minimum: 1, maximum: 10000, description: The maximum number of siblings per key. The node's limit applies if it is lower.}
        max_value_bytes: {type: [integer, 'null'], minimum: 1, maximum: 1073741824, description: The maximum size of a value in bytes. The node's limit applies if it is lower.}
        max_bytes:
          type: [integer, 'null']
          format: int64
          minimum: 1
          maximum: 1125899906842624
          description: |
            The bucket's quota in bytes, for one replica before compression. Once the bucket has
            reached it, writes that would grow the bucket fail with 422 `quota-exceeded`.
            Responses omit the property if the bucket has no quota.
          example: 10737418240
        changes:
          type: [string, 'null']
          description: |
            Enables the bucket's change feed, and sets how long its journal is kept, from 1s to
            365d. Null disables the feed, which expires all its cursors. Responses omit the
            property if the bucket has no feed.
          example: 24h
        multi:
          type: [string, 'null']
          enum: [batch, null]
          description: |
            With `batch`, a Redis client's `MULTI` or command over several keys is atomic for each
            key, but not as a whole, and the commands of a pipeline are ordered only for each key.
            If null, a linearizable bucket runs them atomically and in order, and a `redis` bucket
            refuses such a `MULTI`. Responses then omit the property. `conflicts` must be
            `linearizable` or `redis`.
        partition_delimiter:
          type: [string, 'null']
          minLength: 1
          maxLength: 8
          description: |
            1 to 8 bytes of UTF-8. The bytes of a key before the first occurrence of the delimiter
            are its partition key, and only they choose its partition. A key without the delimiter
            is its own partition key. A change starts a new incarnation of the bucket, which must
            be empty and not linked. Responses omit the property if it is null.
          example: /
        table:
          type: [object, 'null']
          description: |
            The definition that makes the bucket a table of the DynamoDB API, which `POST /` serves.
            Its members are named as in `CreateTable`. It needs `conflicts` to be `linearizable`
            and `partition_delimiter` to be `/`. A declaration can make an empty, undeclared bucket
            a table, but only the DynamoDB API changes one, and a PUT keeps it. Responses omit the
            property if it is null.
        indexes:
          type: [object, 'null']
          description: |
            Up to 8 secondary indexes, by name, whose JSON has at most 1024 bytes together. Each
            lists one to three fields as JSON Pointers. A PATCH keeps the indexes that it does not
            name, and drops those that are null. Each member builds a new or changed index in the
            background; see `getIndexes`. `conflicts` must not be `counter` or `redis`. Responses
            omit the property if the bucket has no index.
          propertyNames: {pattern: '^[A-Za-z0-9._-]{1,255}$'}
          additionalProperties:
            type: [array, 'null']
            minItems: 1
            maxItems: 3
            items: {$ref: '#/components/schemas/FieldPointer'}
          example: {by_author: [/author, /created]}
    FieldPointer:
      type: string
      description: |
        A JSON Pointer (RFC 6901) of at most 256 bytes and 8 levels. `/items/sku` and `/items/*/sku`
        both name the field `sku` of each object in the array `items`.
      pattern: '^/'
      example: /author/name
    Scalar:
      type: [string, number, boolean, 'null']
      description: |
        A value of a field. Numbers are compared by their exact value, so `20`, `20.0` and `2e1` are
        equal, and strings by their bytes in UTF-8. Values of different types are never equal.
    Bound:
      type: [string, number]
      description: |
        One end of a range on the first field that `equal` does not fix. A range contains only
        values of the type of its bounds. At most one of `gt` and `gte` may be set, and at most one
        of `lt` and `lte`.
    FieldPrefix:
      type: string
      description: The range of the strings with this beginning. It excludes `gt`, `gte`, `lt` and `lte`.
    Equalities:
      type: array
      maxItems: 3
      description: |
        The values of the index's leading fields. The first may be an array of up to 200 values, any
        of which matches. A field that holds an array or a set matches if one of its members does.
      items:
        oneOf:
          - $ref: '#/components/schemas/Scalar'
          - {type: array, minItems: 1, maxItems: 200, items: {$ref: '#/components/schemas/Scalar'}}
    ChosenFields:
      type: array
      minItems: 1
      maxItems: 32
      description: |
        Each value is replaced by a JSON object with only these fields, in their original nesting.
        A value that has none of them, or is not a JSON object, becomes `{}`. Such a result has
        neither `context` nor `dot`, so that it cannot be written back over the whole document.
      items: {$ref: '#/components/schemas/FieldPointer'}
      example: [/title, /author/name]
    Filter:
      type: array
      maxItems: 8
      description: |
        Conditions that a document must all satisfy, after its replicas have been merged. Each is a
        field, one of the operators `=`, `!=`, `<`, `<=`, `>`, `>=`, `prefix` and `exists`, and a
        value. An array or a set satisfies a condition if one of its members does. `!=` is the
        negation of `=`, so it holds for a missing field. `exists` needs true or false, and `prefix`
        a string. The other operators need a number or a string, and hold only for fields of that
        type. With siblings, one of them must satisfy all conditions, and all are returned. A value
        that is not a JSON object is never selected.
      items:
        type: array
        minItems: 3
        maxItems: 3
        items: {$ref: '#/components/schemas/Scalar'}
      example: [[/status, '=', open], [/price, '<', 10]]
    AllowsPartial:
      type: boolean
      default: false
      description: |
        If too few owners of a partition respond, use what the others have, and set `partial` in the
        response. A partition without any reachable owner that has built the index still fails the
        request.
    CountQuery:
      type: object
      additionalProperties: false
      properties:
        equal: {$ref: '#/components/schemas/Equalities'}
        gt: {$ref: '#/components/schemas/Bound'}
        gte: {$ref: '#/components/schemas/Bound'}
        lt: {$ref: '#/components/schemas/Bound'}
        lte: {$ref: '#/components/schemas/Bound'}
        prefix: {$ref: '#/components/schemas/FieldPrefix'}
        where: {$ref: '#/components/schemas/Filter'}
        partial: {$ref: '#/components/schemas/AllowsPartial'}
    Query:
      type: object
      description: At most 256 KiB. Without `equal` or a range, it selects every document in the index.
      additionalProperties: false
      properties:
        equal: {$ref: '#/components/schemas/Equalities'}
        gt: {$ref: '#/components/schemas/Bound'}
        gte: {$ref: '#/components/schemas/Bound'}
        lt: {$ref: '#/components/schemas/Bound'}
        lte: {$ref: '#/components/schemas/Bound'}
        prefix: {$ref: '#/components/schemas/FieldPrefix'}
        reverse: {type: boolean, default: false, description: Return the documents in descending order.}
        limit: {type: integer, minimum: 1, maximum: 1000, default: 100, description: The maximum number of keys in a page. A page is also limited to about 4 MiB of whole documents.}
        cursor:
          type: string
          description: |
            The `cursor` field of the previous page. `equal`, the range, `reverse` and `where` must
            not change. A cursor is encrypted and does not expire. It is rejected with `bad-cursor`
            by any other query or cluster, and once the bucket has been dropped.
        values: {type: boolean, default: true, description: 'If false, only the keys are returned.'}
        fields: {$ref: '#/components/schemas/ChosenFields'}
        where: {$ref: '#/components/schemas/Filter'}
        partial: {$ref: '#/components/schemas/AllowsPartial'}
    IsPartial:
      type: boolean
      description: |
        True if this page, or an earlier page that has led to its cursor, was read from too few
        owners, and may lack acknowledged writes. Omitted otherwise.
    QueryPage:
      # Generated from client.QueryDocument.
      type: object
      required: [bucket, index, keys, complete]
      additionalProperties: false
      properties:
        bucket: {type: string}
        index: {type: string}
        keys: {type: array, items: {$ref: '#/components/schemas/ListedKey'}, maxItems: 1000}
        cursor: {type: string, description: '`cursor` continues the query at any node, as the "cursor" of the next request. It is URL-safe.'}
        complete: {type: boolean, description: '`complete` reports whether this is the last page, in which case there is no `cursor`.'}
        partial: {$ref: '#/components/schemas/IsPartial', description: '`partial` reports whether this or an earlier page was read from too few owners.'}
    IndexCount:
      # Generated from client.IndexCount.
      type: object
      required: [count, estimated]
      additionalProperties: false
      properties:
        count: {type: integer, minimum: 0}
        estimated: {type: boolean, description: '`estimated` is false if `count` is exact. It is true if the replicas differ, and can be true above 100,000 entries, or until an upgraded cluster has built the index again.'}
        partial: {type: boolean, description: '`partial` reports whether some partition was counted at too few owners.'}
    Indexes:
      # Generated from client.IndexesDocument.
      type: object
      required: [bucket, indexes]
      additionalProperties: false
      properties:
        bucket: {type: string}
        indexes:
          type: array
          items:
            type: object
            required: [name, fields, ready, progress, nodes]
            additionalProperties: false
            properties:
              name: {type: string}
              fields: {type: array, description: '`fields` holds the JSON Pointers of the index.', items: {$ref: '#/components/schemas/FieldPointer'}}
              ready: {type: boolean, description: '`ready` reports whether enough members are ready and reachable for a query at `quorum`.'}
              progress: {type: number, description: '`progress` is the mean progress of the members that have responded, from 0 to 1.', maximum: 1, minimum: 0}
              skipped_keys: {type: integer, description: '`skipped_keys` is the sum of the members'' skipped keys, divided by the number of replicas.', minimum: 0}
              nodes:
                type: array
                items:
                  type: object
                  required: [node, state, progress, keys_read, disk_bytes]
                  additionalProperties: false
                  properties:
                    node: {type: string}
                    state: {type: string, enum: [building, paused, ready, unreachable]}
                    progress: {type: number, description: '`progress` is the share of the partitions that the member''s build has covered, from 0 to 1.', maximum: 1, minimum: 0}
                    keys_read: {type: integer, description: '`keys_read` is the number of keys that the build has read.', minimum: 0}
                    disk_bytes: {type: integer, description: '`disk_bytes` estimates the compressed size of the entries. It omits the most recent writes.', minimum: 0}
                    skipped_keys: {type: integer, description: '`skipped_keys` counts up to 100,000 keys with a value that the index cannot hold: one that is no JSON object, or whose first indexed field is an object, a nested array or no valid JSON.', minimum: 0}
                    reason: {type: string, description: '`reason` says why the index is paused.'}
    Context:
      type: string
      description: Opaque; letters, digits and `-`, `_`, `~`.
      pattern: '^[A-Za-z0-9_~-]+$'
    Duration:
      type: string
      description: |
        A Go duration with an optional leading whole number of days, such as 750ms, 1h30m, 30d
        or 1d12h. A day is 24 hours.
      pattern: '^\+?([0-9]+d|([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))*$'
    Dot:
      type: string
      description: The version of one write.
      pattern: '^[0-9a-f]{16}:[0-9]+$'
    Hash:
      type: string
      pattern: '^[0-9a-f]{16}$'
    NodeID:
      type: string
      pattern: '^[0-9a-f]{32}$'
    Keys:
      # Generated from client.KeysDocument.
      type: object
      required: [bucket, keys, complete]
      additionalProperties: false
      properties:
        bucket: {type: string}
        keys: {type: array, items: {$ref: '#/components/schemas/ListedKey'}, maxItems: 1000}
        next: {type: string, description: '`next` is the cursor to pass as the "after" parameter for the next page, or as "before" if the listing is reversed. `next_base64` replaces it if the cursor is not valid UTF-8.'}
        next_base64: {type: string, description: '`next` is the cursor to pass as the "after" parameter for the next page, or as "before" if the listing is reversed. `next_base64` replaces it if the cursor is not valid UTF-8.'}
        complete: {type: boolean, description: '`complete` reports whether this is the last page, in which case there is no `next`.'}
        cursor: {type: string, description: '`cursor` is set beside `next` if the request allows a partial result or has a cursor. It is the "cursor" parameter for the next page, replaces a changed bound, and carries `partial` on to that page.'}
        partial: {$ref: '#/components/schemas/IsPartial', description: '`partial` reports whether this or an earlier page was read from too few owners.'}
    ScanPage:
      # Generated from client.ScanDocument.
      type: object
      required: [bucket, keys, progress, complete]
      additionalProperties: false
      properties:
        bucket: {type: string}
        keys: {type: array, items: {$ref: '#/components/schemas/ListedKey'}, maxItems: 1000}
        cursor: {type: string, description: '`cursor` is the "cursor" parameter of the next request. It is URL-safe.'}
        progress: {type: number, description: '`progress` is the share of the partitions that have been covered, from 0 to 1. A scan of a segment counts only the segment''s partitions.', maximum: 1, minimum: 0}
        complete: {type: boolean, description: '`complete` reports whether no keys remain, in which case there is no `cursor`.'}
        partial: {$ref: '#/components/schemas/IsPartial', description: '`partial` reports whether this or an earlier page of a scan was read from too few owners.'}
    DeletedKeys:
      type: object
      required: [bucket, count, progress, complete]
      additionalProperties: false
      properties:
        bucket: {type: string}
        count: {type: integer, description: 'The number of keys that this request deleted or, in a dry run, found.'}
        dry_run: {type: boolean}
        keys:
          type: array
          description: Some of the keys that a dry run found.
          maxItems: 10
          items: {$ref: '#/components/schemas/ListedKey'}
        cursor: {type: string, description: Pass this as `cursor` to continue. It is URL-safe.}
        progress: {type: number, minimum: 0, maximum: 1, description: The share of the partitions that have been covered.}
        complete: {type: boolean, description: True if no keys remain. `cursor` is then omitted.}
    ListedKey:
      description: A key and, if values were requested, its value or siblings.
      # Generated from client.KeyDocument.
      type: object
      additionalProperties: false
      properties:
        key: {type: string, description: '`key` holds the key if it is valid UTF-8. Otherwise `key_base64` holds it.'}
        key_base64: {type: string, description: '`key` holds the key if it is valid UTF-8. Otherwise `key_base64` holds it.'}
        context: {$ref: '#/components/schemas/Context'}
        dot: {$ref: '#/components/schemas/Dot', description: '`dot` is an opaque identifier of the write. It is omitted if `value` has only chosen fields.'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time, description: '`expires_at` is omitted for a value without a TTL.'}
        default_expiry: {type: boolean, description: '`default_expiry` is true if `expires_at` came from the bucket''s TTL.'}
        meta: {type: object, description: '`meta` holds the X-Starling-Meta-* headers, by lower-case name without the prefix.', additionalProperties: {type: string}}
        encoding: {type: string, enum: [utf-8, base64], description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        value: {type: string, description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        siblings: {type: array, items: {$ref: '#/components/schemas/Sibling'}, minItems: 2}
    FeedEvent:
      description: |
        An event of a change feed. `type` determines the other fields:

        - `put`: the key has a value or siblings, in the fields from `key` to `fence`.
        - `delete`: the key was deleted or has expired. The event has the key, `context` and
          `etag`. It may name a key that the reader has never seen.
        - `snapshot_start`: the first event of a stream without a cursor. The existing keys follow
          as puts, mixed with the changes that are made during the snapshot.
        - `snapshot_end`: all existing keys have been delivered.
        - `checkpoint`: the fields from `cursor` to `blocked`.
        - `error`: the stream ends because of `error`.
      # Generated from client.FeedEventDocument.
      type: object
      required: [type]
      additionalProperties: false
      properties:
        type: {type: string, enum: [put, delete, snapshot_start, snapshot_end, checkpoint, error], description: '`put` reports the current value of a key. `delete` reports that a key was deleted or has expired. The reader may never have seen the key. `snapshot_start` is the first event of a feed that starts without a cursor. The existing keys follow as puts, mixed with the changes made during the snapshot. A mirror must discard its keys. `snapshot_end` reports that all existing keys have been delivered. `checkpoint` carries a cursor that covers all earlier events. `error` is the last event of a response.'}
        key: {type: string, description: '`key` holds the key if it is valid UTF-8. Otherwise `key_base64` holds it.'}
        key_base64: {type: string, description: '`key` holds the key if it is valid UTF-8. Otherwise `key_base64` holds it.'}
        context: {$ref: '#/components/schemas/Context'}
        dot: {$ref: '#/components/schemas/Dot', description: '`dot` is an opaque identifier of the write. It is omitted if `value` has only chosen fields.'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time, description: '`expires_at` is omitted for a value without a TTL.'}
        default_expiry: {type: boolean, description: '`default_expiry` is true if `expires_at` came from the bucket''s TTL.'}
        meta: {type: object, description: '`meta` holds the X-Starling-Meta-* headers, by lower-case name without the prefix.', additionalProperties: {type: string}}
        encoding: {type: string, enum: [utf-8, base64], description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        value: {type: string, description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        siblings: {type: array, items: {$ref: '#/components/schemas/Sibling'}, minItems: 2}
        etag: {type: string, description: '`etag` is the entity tag that a GET of the key returns in this state.'}
        fence: {type: string, description: '`fence` is the fencing token of a put in a linearizable bucket, as in the header Starling-Fence.', pattern: '^[0-9]+$'}
        expired: {type: boolean, description: '`expired` is true in a delete whose key has expired. It is not set if the key was deleted, or if the cause is no longer known, for example after the key was purged.'}
        cursor: {type: string, description: '`cursor` resumes the feed after this checkpoint, on any node, as the parameter "since". It is opaque, is safe in a URL, and is valid only with the same bucket and prefix.', pattern: '^[A-Za-z0-9_-]+$'}
        in_snapshot: {type: boolean, description: '`in_snapshot` is true until all existing keys have been delivered.'}
        through: {type: string, format: date-time, description: '`through` is a time before which every write that a strict quorum acknowledged has been delivered. It is omitted until the node knows such a time.'}
        lag_seconds: {type: number, description: '`lag_seconds` is the age of the oldest change that the node knows of and has not delivered, or 0.', minimum: 0}
        unreachable: {type: array, description: '`unreachable` names the members whose journals cannot be read now. A change that only they hold is delayed.', items: {type: string}}
        blocked: {type: string, description: '`blocked` is set while a changed key cannot be read, which delays the changes after it. It describes the failure.'}
        error: {$ref: '#/components/schemas/Problem', description: '`error` is set in an event of type `error`.'}
    Siblings:
      # Generated from client.SiblingsDocument.
      type: object
      required: [context, siblings]
      additionalProperties: false
      properties:
        context: {$ref: '#/components/schemas/Context', description: '`context` covers all siblings. A write with this context supersedes them.'}
        siblings: {type: array, items: {$ref: '#/components/schemas/Sibling'}, minItems: 2}
    Sibling:
      description: One value. It has no `dot` if it holds only chosen fields.
      # Generated from client.SiblingDocument.
      type: object
      required: [content_type, modified, encoding, value]
      additionalProperties: false
      properties:
        dot: {$ref: '#/components/schemas/Dot', description: '`dot` is an opaque identifier of the write. It is omitted if `value` has only chosen fields.'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time, description: '`expires_at` is omitted for a value without a TTL.'}
        default_expiry: {type: boolean, description: '`default_expiry` is true if `expires_at` came from the bucket''s TTL.'}
        meta: {type: object, description: '`meta` holds the X-Starling-Meta-* headers, by lower-case name without the prefix.', additionalProperties: {type: string}}
        encoding: {type: string, enum: [utf-8, base64], description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        value: {type: string, description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
    Count:
      # Generated from client.CountDocument.
      type: object
      required: [bucket, key, value, dot, acked, hinted, required, coordinator]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: '`key` is in base64 if it is not valid UTF-8.'}
        key_encoding: {type: string, description: '`key_encoding` is "base64" if the key is not valid UTF-8, and omitted otherwise.', const: base64}
        value: {type: integer, description: '`value` is the value of the counter on the node that applied the increment. It may not yet include increments applied on other replicas. It has up to 64 bits, which is more than a double can represent exactly.'}
        dot: {$ref: '#/components/schemas/Dot'}
        acked: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        hinted: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        required: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        coordinator: {type: string}
    Receipt:
      # Generated from client.Receipt.
      type: object
      required: [bucket, key, dot, context, modified, acked, hinted, required, coordinator, replicas]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: '`key` is in base64 if it is not valid UTF-8.'}
        key_encoding: {type: string, description: '`key_encoding` is "base64" if the key is not valid UTF-8, and omitted otherwise.', const: base64}
        dot: {$ref: '#/components/schemas/Dot', description: '`dot` is an opaque identifier of the write.'}
        context: {$ref: '#/components/schemas/Context', description: '`context` is the context of the write.'}
        modified: {type: string, format: date-time, description: '`modified` is the timestamp that was stored with the value.'}
        acked: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        hinted: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        required: {type: integer, description: '`acked`, `hinted` and `required` are the numbers of acknowledged, hinted and required replicas.', minimum: 0}
        coordinator: {type: string}
        replicas:
          type: array
          description: '`replicas` lists every replica that the write was sent to.'
          items:
            type: object
            required: [node, outcome]
            additionalProperties: false
            properties:
              node: {type: string}
              outcome: {type: string, enum: [acked, hinted, failed, unknown], description: '`outcome` is "acked", "hinted", "failed" or "unknown". It is also "unknown" if the replica had not responded by the time the quorum was reached.'}
              holder: {type: string, description: '`holder` is the node that stores the hint for `node`, if the write was hinted.'}
    Ring:
      # Generated from admin.Ring.
      type: object
      required: [partitions, replicas, hash, map_hash, members, owners, pending]
      additionalProperties: false
      properties:
        partitions: {type: integer, description: '`partitions` is a power of 2, up to 65536.', maximum: 65536, minimum: 1}
        replicas: {type: integer, description: '`replicas` is the replication factor.', maximum: 7, minimum: 1}
        hash: {type: string, description: '`hash` is the name of the key hash function, "xxh64".', const: xxh64}
        map_hash: {$ref: '#/components/schemas/Hash'}
        members: {type: array, items: {$ref: '#/components/schemas/RingMember'}}
        owners: {type: array, description: '`owners` and `pending` are indexed by partition. They hold the indexes in `members` of the nodes that own the partition and of the nodes that are bootstrapping it.', items: {type: array, items: {type: integer, minimum: 0}}}
        pending: {type: array, description: '`owners` and `pending` are indexed by partition. They hold the indexes in `members` of the nodes that own the partition and of the nodes that are bootstrapping it.', items: {type: array, items: {type: integer, minimum: 0}}}
        buckets: {type: object, description: '`buckets` holds, by name, the buckets that are stored under another name, and in which the caller has a permission.', additionalProperties: {type: object, required: [stored_name], additionalProperties: false, properties: {stored_name: {type: string, description: '`stored_name` replaces the bucket''s name in the hash.'}, partition_delimiter: {type: string, description: '`partition_delimiter` is the bucket''s property partition_delimiter.'}}}}
    RingMember:
      # Generated from admin.RingMember.
      type: object
      required: [name, id, http, zone, weight, state, alive, owns]
      additionalProperties: false
      properties:
        name: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        http: {type: string, description: '`http` has the form host:port.'}
        zone: {type: string}
        weight: {type: integer}
        state: {$ref: '#/components/schemas/State', description: '`state` and `alive` are as in `ClusterMember`.'}
        alive: {type: boolean, description: '`state` and `alive` are as in `ClusterMember`.'}
        owns: {type: integer, description: '`owns` is the number of partitions that the member owns.', minimum: 0}
    State:
      type: string
      enum: [joining, active, leaving, removed]
    KeyRing:
      # Generated from admin.Placement.
      type: object
      required: [partition, owners, pending, fallbacks]
      additionalProperties: false
      properties:
        partition_key: {type: string, description: '`partition_key` is the part of the key that chooses its partition. It is omitted if the bucket has no partition delimiter. If it is not valid UTF-8, it is in base64, and `partition_key_encoding` is "base64".'}
        partition_key_encoding: {type: string, description: '`partition_key` is the part of the key that chooses its partition. It is omitted if the bucket has no partition delimiter. If it is not valid UTF-8, it is in base64, and `partition_key_encoding` is "base64".', const: base64}
        partition: {type: integer, minimum: 0}
        owners: {type: array, items: {type: string}}
        pending: {type: array, description: '`pending` lists the nodes that are bootstrapping the key''s partition.', items: {type: string}}
        fallbacks: {type: array, description: '`fallbacks` lists the nodes that substitute for unavailable owners, in order of preference.', items: {type: string}}
    Cluster:
      # Generated from admin.Cluster.
      type: object
      required: [cluster_id, map_hash, partitions, replicas, node, members]
      additionalProperties: false
      properties:
        cluster_id: {type: string, description: '`cluster_id` is empty if the node has not joined a cluster yet.', pattern: '^([0-9a-f]{32})?$'}
        map_hash: {$ref: '#/components/schemas/Hash'}
        partitions: {type: integer, minimum: 0}
        replicas: {type: integer, description: '`replicas` is the replication factor.', minimum: 0}
        node: {type: string, description: '`node` is the name of the node that responded.'}
        waits_for: {type: string, description: '`waits_for` is set only if the node has not joined a cluster yet. It is a human-readable description of what the node is waiting for, such as a cluster to join or a second member, and of what to do.'}
        members: {type: array, items: {$ref: '#/components/schemas/ClusterMember'}}
        features:
          type: array
          description: '`features` lists the features that the responding node supports and earlier releases do not, oldest first.'
          items:
            type: object
            required: [name, permanent, required]
            additionalProperties: false
            properties:
              name: {type: string}
              permanent: {type: boolean, description: '`permanent` reports whether the first use of the feature makes it `required`. Releases that lack a required feature can no longer run in the cluster.'}
              required: {type: boolean, description: '`permanent` reports whether the first use of the feature makes it `required`. Releases that lack a required feature can no longer run in the cluster.'}
              lacking: {type: array, description: '`lacking` names the members that must be upgraded before the feature can be used. It is omitted if the feature is enabled.', items: {type: string}}
    ClusterMember:
      # Generated from admin.Member.
      type: object
      required: [name, id, state, alive, http, rpc, gossip, zone, weight, boot, version, settled, pending, answered, hints]
      additionalProperties: false
      properties:
        name: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        state: {$ref: '#/components/schemas/State', description: '`state` is "joining", "active", "leaving" or "removed".'}
        alive: {type: boolean, description: '`alive` reports whether the responding node''s failure detector considers the member alive.'}
        http: {type: string}
        rpc: {type: string}
        gossip: {type: string}
        zone: {type: string}
        weight: {type: integer}
        boot: {type: integer, description: '`boot` is the number of times that the member has started. `version` is the version of its record in the cluster map, in the form BOOT.N, where N counts changes. The versions of all records form the version of the cluster map.', minimum: 0}
        version: {type: string, description: '`boot` is the number of times that the member has started. `version` is the version of its record in the cluster map, in the form BOOT.N, where N counts changes. The versions of all records form the version of the cluster map.', pattern: '^[0-9]+\.[0-9]+$'}
        settled: {type: integer, description: '`settled` is the number of partitions that the member owns and has in sync. `pending` is the number that it is still bootstrapping.', minimum: 0}
        pending: {type: integer, description: '`settled` is the number of partitions that the member owns and has in sync. `pending` is the number that it is still bootstrapping.', minimum: 0}
        answered: {type: boolean, description: '`answered` reports whether the member returned its status. If it did not, `hints` is 0, and `hint_bytes`, `draining`, `transfer` and `leaving` are not set.'}
        hints: {type: integer, description: '`hints` and `hint_bytes` are the number and the size on disk of the hints that the member stores for other nodes.', minimum: 0}
        hint_bytes: {type: integer, description: '`hints` and `hint_bytes` are the number and the size on disk of the hints that the member stores for other nodes.', minimum: 0}
        draining: {type: boolean, description: '`draining` reports whether the member is shutting down.'}
        transfer:
          type: object
          description: '`transfer` is the member''s bootstrap progress, or omitted if it has no partitions to bootstrap.'
          required: [pending, bytes_done, bytes_total]
          additionalProperties: false
          properties:
            pending: {type: integer, description: '`pending` is the number of partitions that the member reports as incomplete.', minimum: 1}
            bytes_done: {type: integer, description: '`bytes_done` is the amount received since the bootstrap started. `bytes_total` is the estimated total, or 0 if there is no estimate yet.', minimum: 0}
            bytes_total: {type: integer, description: '`bytes_done` is the amount received since the bootstrap started. `bytes_total` is the estimated total, or 0 if there is no estimate yet.', minimum: 0}
        leaving: {type: string, description: '`leaving` is a human-readable description of what a leaving member is waiting for. Programs must not parse it. It is omitted for other members.', minLength: 1}
        usable: {type: boolean, description: '`usable` reports whether requests are currently sent to the peer. This field and the following ones are the responding node''s observations, which it does not have for itself.'}
        breaker: {type: string, enum: [closed, half_open, open], description: '`breaker` is the state of the circuit breaker: "closed", "half_open" or "open".'}
        in_flight: {type: integer, description: '`in_flight` is the number of calls in progress to the peer.', minimum: 0}
        read_p95_ms: {type: number, description: '`read_p95_ms` and `write_p95_ms` are the peer''s recent 95th percentile latencies in milliseconds, or 0 if unknown.', minimum: 0}
        write_p95_ms: {type: number, description: '`read_p95_ms` and `write_p95_ms` are the peer''s recent 95th percentile latencies in milliseconds, or 0 if unknown.', minimum: 0}
    Plan:
      # Generated from admin.Plan.
      type: object
      required: [nodes, partitions, replicas, bytes, seconds, busy_seconds, survives_before, survives_after, lost_partitions, at_risk_partitions, unreachable_partitions, in_doubt_partitions, blocked_buckets, warnings]
      additionalProperties: false
      properties:
        nodes:
          type: array
          description: '`nodes` lists all members before and after the change, sorted by name.'
          items:
            type: object
            required: [node, state, down, partitions_before, partitions_after, in, out, bytes_in, bytes_out, bytes_sent]
            additionalProperties: false
            properties:
              node: {type: string}
              id: {$ref: '#/components/schemas/NodeID', description: '`id` is omitted for a node that is not a member yet.'}
              state: {$ref: '#/components/schemas/State', description: '`state` is the node''s state after the change.'}
              down: {type: boolean, description: '`down` reports whether the node is considered dead, or did not respond to the planning node.'}
              partitions_before: {type: integer, description: '`partitions_before` and `partitions_after` are the numbers of partitions assigned to the node before and after the change.', minimum: 0}
              partitions_after: {type: integer, description: '`partitions_before` and `partitions_after` are the numbers of partitions assigned to the node before and after the change.', minimum: 0}
              in: {type: integer, description: '`in` is the number of replicas that the node receives, and `out` is the number of in-sync replicas that it releases. `bytes_in` and `bytes_out` are their sizes.', minimum: 0}
              out: {type: integer, description: '`in` is the number of replicas that the node receives, and `out` is the number of in-sync replicas that it releases. `bytes_in` and `bytes_out` are their sizes.', minimum: 0}
              bytes_in: {type: integer, description: '`in` is the number of replicas that the node receives, and `out` is the number of in-sync replicas that it releases. `bytes_in` and `bytes_out` are their sizes.', minimum: 0}
              bytes_out: {type: integer, description: '`in` is the number of replicas that the node receives, and `out` is the number of in-sync replicas that it releases. `bytes_in` and `bytes_out` are their sizes.', minimum: 0}
              bytes_sent: {type: integer, description: '`bytes_sent` is the amount of data that other nodes will stream from this node, assuming that each owner of a partition is equally likely to be the source.', minimum: 0}
              disk:
                type: object
                description: '`disk` includes the files outside the store. It is omitted if the node is new, departs or does not respond.'
                required: [total_bytes, used_bytes_before, used_bytes_after, used_bytes_peak, missing_bytes, missing_temporarily_bytes]
                additionalProperties: false
                properties:
                  total_bytes: {type: integer, minimum: 0}
                  used_bytes_before: {type: integer, minimum: 0}
                  used_bytes_after: {type: integer, description: '`used_bytes_after` is an estimate, and may exceed `total_bytes`.', minimum: 0}
                  used_bytes_peak: {type: integer, description: '`used_bytes_peak` is the highest use that the node''s transfers cause, and at least `used_bytes_after`. It is higher if the node receives replicas before it can drop others.', minimum: 0}
                  missing_bytes: {type: integer, description: '`missing_bytes` is the additional space that the node needs to receive its replicas and keep its reserve. It is 0 if they fit, both during the transfers and afterwards.', minimum: 0}
                  missing_temporarily_bytes: {type: integer, description: '`missing_temporarily_bytes` is the part of `missing_bytes` that the node no longer needs after the change.', minimum: 0}
        partitions: {type: integer, description: '`partitions` is the number of partitions that need a new replica, `replicas` is the number of new replicas, and `bytes` is their estimated size. The numbers include transfers that are still outstanding from earlier changes.', minimum: 0}
        replicas: {type: integer, description: '`partitions` is the number of partitions that need a new replica, `replicas` is the number of new replicas, and `bytes` is their estimated size. The numbers include transfers that are still outstanding from earlier changes.', minimum: 0}
        bytes: {type: integer, description: '`partitions` is the number of partitions that need a new replica, `replicas` is the number of new replicas, and `bytes` is their estimated size. The numbers include transfers that are still outstanding from earlier changes.', minimum: 0}
        seconds: {type: number, description: '`seconds` is the estimated transfer time of the busiest node at the configured rate limit, with no client traffic. `busy_seconds` is the estimate under heavy client load, based on the average object size. Both are 0 if nothing moves or no estimate is available.', minimum: 0}
        busy_seconds: {type: number, description: '`seconds` is the estimated transfer time of the busiest node at the configured rate limit, with no client traffic. `busy_seconds` is the estimate under heavy client load, based on the average object size. Both are 0 if nothing moves or no estimate is available.', minimum: 0}
        survives_before: {$ref: '#/components/schemas/Failures', description: '`survives_before` and `survives_after` are the cluster''s fault tolerance now and after the change is complete.'}
        survives_after: {$ref: '#/components/schemas/Failures', description: '`survives_before` and `survives_after` are the cluster''s fault tolerance now and after the change is complete.'}
        lost_partitions: {type: array, description: '`lost_partitions` lose their last in-sync replica. `at_risk_partitions` lose an in-sync replica and are left with fewer than a quorum. `unreachable_partitions` are the others that lose one, and are left with in-sync replicas only on members that are down.', items: {type: integer, minimum: 0}}
        at_risk_partitions: {type: array, description: '`lost_partitions` lose their last in-sync replica. `at_risk_partitions` lose an in-sync replica and are left with fewer than a quorum. `unreachable_partitions` are the others that lose one, and are left with in-sync replicas only on members that are down.', items: {type: integer, minimum: 0}}
        unreachable_partitions: {type: array, description: '`lost_partitions` lose their last in-sync replica. `at_risk_partitions` lose an in-sync replica and are left with fewer than a quorum. `unreachable_partitions` are the others that lose one, and are left with in-sync replicas only on members that are down.', items: {type: integer, minimum: 0}}
        in_doubt_partitions: {type: array, description: '`in_doubt_partitions` may lose their latest writes through the change, usually because they lose two owners. They are in doubt until the loss is accepted with POST /v1/cluster/accept-loss. `blocked_buckets` is the number of linearizable buckets, whose keys in these partitions are unavailable until then. It is 0 if there is no such partition.', items: {type: integer, minimum: 0}}
        blocked_buckets: {type: integer, description: '`in_doubt_partitions` may lose their latest writes through the change, usually because they lose two owners. They are in doubt until the loss is accepted with POST /v1/cluster/accept-loss. `blocked_buckets` is the number of linearizable buckets, whose keys in these partitions are unavailable until then. It is 0 if there is no such partition.', minimum: 0}
        warnings: {type: array, description: '`warnings` holds human-readable messages to consider before making the change. Programs must not parse them.', items: {type: string}}
    Failures:
      description: |
        The number of members, and of whole zones, that can fail at once in the worst case while
        every partition keeps a quorum of owners. Members that are already down are not
        included. -1 if a partition already has no quorum.
      # Generated from admin.FaultTolerance.
      type: object
      required: [nodes, zones]
      additionalProperties: false
      properties:
        nodes: {type: integer, minimum: -1}
        zones: {type: integer, minimum: -1}
    Changed:
      # Generated from admin.Change.
      type: object
      required: [node, id, state, plan]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` and `id` identify the first affected member.'}
        id: {$ref: '#/components/schemas/NodeID', description: '`node` and `id` identify the first affected member.'}
        nodes: {type: array, description: '`nodes` names all affected members if there are several.', items: {type: string}}
        state: {$ref: '#/components/schemas/State', description: '`state` is the member''s current state: "leaving" or "removed".'}
        plan: {$ref: '#/components/schemas/Plan', description: '`plan` describes the transfers that the change requires. If the change had already been made, it describes the remaining transfers.'}
    Safety:
      # Generated from admin.Safety.
      type: object
      required: [nodes, safe, reasons, findings]
      additionalProperties: false
      properties:
        nodes: {type: array, description: '`nodes` lists the names of the members that were checked.', items: {type: string}}
        safe: {type: boolean}
        reasons:
          type: array
          description: '`reasons` says why it is not safe to stop the members. If it is safe, it has only notes about members that are already down.'
          items:
            type: object
            required: [kind, partitions, detail]
            additionalProperties: false
            properties:
              kind: {type: string, enum: [quorum, hints, transfer, unknown, down], description: '`kind` is "quorum" if some partitions would have too few responsive owners, "hints" if the member has hints that are needed, "transfer" if it is sending or receiving partitions, and "unknown" if required information is unavailable. The kind "down" means that the member is already down. It is informational and does not make stopping the node unsafe.'}
              partitions: {type: integer, description: '`partitions` is the number of affected partitions.', minimum: 0}
              detail: {type: string, description: '`detail` is a human-readable explanation. Programs must not parse it.', minLength: 1}
        findings: {type: array, description: '`findings` lists the `Health` findings on which the result is based. A stop is unsafe if a quorum would depend on a member that is full, slow, freezing or cut off.', items: {$ref: '#/components/schemas/Finding'}}
    Explanation:
      # Generated from admin.Explanation.
      type: object
      required: [bucket, key, node, partition, agree, verdict, replicas]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: '`key` is in base64 if it is not valid UTF-8.'}
        key_encoding: {type: string, description: '`key_encoding` is "base64" if the key is not valid UTF-8, and omitted otherwise.', const: base64}
        partition_key: {type: string, description: '`partition_key` is the part of the key that chooses its partition. It is omitted if the bucket has no partition delimiter. If it is not valid UTF-8, it is in base64, and `partition_key_encoding` is "base64".'}
        partition_key_encoding: {type: string, description: '`partition_key` is the part of the key that chooses its partition. It is omitted if the bucket has no partition delimiter. If it is not valid UTF-8, it is in base64, and `partition_key_encoding` is "base64".', const: base64}
        node: {type: string, description: '`node` is the name of the node that queried the others.'}
        partition: {type: integer, minimum: 0}
        agree: {type: boolean, description: '`agree` reports whether all owners and pending nodes responded and store identical data.'}
        verdict: {type: string, description: '`verdict` is a human-readable explanation of `agree`. Programs must not parse it.', minLength: 1}
        replicas: {type: array, description: '`replicas` lists the owners and the pending, outgoing and fallback nodes in the order of the ring.', items: {$ref: '#/components/schemas/ExplainedReplica'}}
    ExplainedReplica:
      # Generated from admin.ExplainedReplica.
      type: object
      required: [node, role, hash, hinted, vector, siblings, hints, held_for, error]
      additionalProperties: false
      properties:
        node: {type: string}
        role: {type: string, enum: [owner, pending, outgoing, fallback], description: '`role` is "owner", "pending", "outgoing" or "fallback". An outgoing node was an owner until the ring changed.'}
        hash: {type: string, description: '`hash` is equal for identical replicas. It is empty if the node stores nothing for the key.', pattern: '^([0-9a-f]{16})?$'}
        hinted: {type: boolean, description: '`hinted` reports whether `hash`, `vector` and `siblings` describe the node''s first hint for the key instead of its own replica. `held_for` lists all hints.'}
        vector: {type: object, description: '`vector` is the version vector. It maps each actor, in hexadecimal, to its latest write that the replica has seen.', additionalProperties: {minimum: 1, type: integer}}
        siblings:
          type: array
          description: '`siblings` holds the values and deletes as they are stored, before the bucket''s conflict mode resolves them for a read.'
          items:
            type: object
            required: [dot, bytes, modified, deleted]
            additionalProperties: false
            properties:
              dot: {$ref: '#/components/schemas/Dot'}
              bytes: {type: integer, description: '`bytes` is the size of the value, or 0 if the value has expired and been dropped.', minimum: 0}
              modified: {type: string, format: date-time}
              expires: {type: string, format: date-time, description: '`expires` is omitted for a value without a TTL.'}
              deleted: {type: boolean, description: '`deleted` reports whether the sibling is a tombstone.'}
        promised: {type: string, description: '`promised` is the highest ballot promised, and `accepted` is the ballot of the replica''s value, in the form EPOCH.TERM.STEP. They replace `vector` in a linearizable bucket.'}
        accepted: {type: string, description: '`promised` is the highest ballot promised, and `accepted` is the ballot of the replica''s value, in the form EPOCH.TERM.STEP. They replace `vector` in a linearizable bucket.'}
        locked_by: {type: string, description: '`locked_by` is the node whose transaction holds the key. Other requests wait for that transaction.'}
        commit_records: {type: integer, description: '`commit_records` is the number of transactions that have committed at this key, and whose other keys may not all have been updated yet.', minimum: 1}
        hints: {type: integer, description: '`hints` is the number of hints that the node stores for the key. `held_for` lists their target nodes.', minimum: 0}
        held_for:
          type: array
          description: '`hints` is the number of hints that the node stores for the key. `held_for` lists their target nodes.'
          items:
            type: object
            required: [node, hash]
            additionalProperties: false
            properties:
              node: {type: string}
              hash: {type: string, pattern: '^([0-9a-f]{16})?$'}
        leaf:
          type: object
          description: '`leaf` is the leaf of the node''s Merkle tree that covers the key. It is omitted for a fallback and for a node that did not respond.'
          required: [number, keys, sum]
          additionalProperties: false
          properties:
            number: {type: integer, minimum: 0}
            keys: {type: integer, minimum: 0}
            sum: {$ref: '#/components/schemas/Hash'}
        error: {type: string, description: '`error` explains why the node did not respond. It is empty if the node responded.'}
    Hints:
      # Generated from admin.Hints.
      type: object
      required: [node, hints, bytes, targets]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the node that stores the hints.'}
        hints: {type: integer, minimum: 0}
        bytes: {type: integer, minimum: 0}
        targets:
          type: array
          items:
            type: object
            required: [target, id, hints, bytes, state, delivered, last_error]
            additionalProperties: false
            properties:
              target: {type: string}
              id: {$ref: '#/components/schemas/NodeID'}
              hints: {type: integer, minimum: 0}
              bytes: {type: integer, minimum: 0}
              state: {type: string, enum: [waiting, draining, idle], description: '`state` is "waiting" while the target is down, "draining" while hints are being delivered, and "idle" if there is nothing to deliver.'}
              delivered: {type: integer, description: '`delivered` counts the hints delivered since the node started.', minimum: 0}
              last_error: {type: string, description: '`last_error` is the error of the last delivery, or empty if it succeeded.'}
    Host:
      # Generated from admin.Node.
      type: object
      required: [node, id, cluster_id, version, revision, go, os, arch, cpus, started, now, settings]
      additionalProperties: false
      properties:
        node: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        cluster_id: {type: string, description: '`cluster_id` is empty before the node has joined a cluster.'}
        version: {type: string, description: '`version` is the release, `revision` is the source commit or empty if the build did not record it, and `go` is the toolchain version.'}
        revision: {type: string, description: '`version` is the release, `revision` is the source commit or empty if the build did not record it, and `go` is the toolchain version.'}
        go: {type: string, description: '`version` is the release, `revision` is the source commit or empty if the build did not record it, and `go` is the toolchain version.'}
        os: {type: string}
        arch: {type: string}
        cpus: {type: integer, minimum: 1}
        started: {type: string, format: date-time}
        now: {type: string, format: date-time, description: '`now` is the node''s wall clock.'}
        settings:
          type: array
          description: '`settings` lists the effective settings and the source of each, in the order of the documentation. Secrets are omitted.'
          items:
            type: object
            required: [name, value, source]
            additionalProperties: false
            properties:
              name: {type: string}
              value: {type: string}
              source: {type: string}
    TransferLimit:
      # Generated from admin.TransferLimit.
      type: object
      required: [node, bytes_per_second, held, setting]
      additionalProperties: false
      properties:
        node: {type: string}
        bytes_per_second: {type: integer, description: '`bytes_per_second` is the effective limit. If transfers are paused, it is 0 and `held` is true.', minimum: 0}
        held: {type: boolean, description: '`bytes_per_second` is the effective limit. If transfers are paused, it is 0 and `held` is true.'}
        setting: {type: integer, description: '`setting` is the configured limit, transfer_bytes_per_second, which applies when there is no temporary override.', minimum: 1}
        until: {type: string, format: date-time, description: '`until` is the time at which the override ends. It is omitted if the configured limit is in effect.'}
    Reach:
      # Generated from admin.Connectivity.
      type: object
      required: [node, peers]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the node that ran the test.'}
        peers:
          type: array
          items:
            type: object
            required: [name, id, alive, udp, rpc]
            additionalProperties: false
            properties:
              name: {type: string}
              id: {$ref: '#/components/schemas/NodeID'}
              alive: {type: boolean, description: '`alive` reports whether the testing node''s failure detector considers the member alive.'}
              udp: {$ref: '#/components/schemas/Way', description: '`udp` is the result of a failure detector ping, and `rpc` is the result of an inter-node request.'}
              rpc: {$ref: '#/components/schemas/Way', description: '`udp` is the result of a failure detector ping, and `rpc` is the result of an inter-node request.'}
    TraceName: {type: string, pattern: '^[A-Za-z0-9._-]{1,64}$'}
    Trace:
      # Generated from admin.Trace.
      type: object
      required: [state, spans]
      additionalProperties: false
      properties:
        state: {type: string, enum: [waiting, running, complete], description: '`state` is `waiting`, `running` or `complete`. A trace may still be running after the response was sent to the client.'}
        trace_id: {type: string, description: '`trace_id` is the W3C trace ID as 32 hex digits. It is omitted in the state `waiting`.'}
        spans:
          type: array
          description: '`spans` starts with the span of the whole request, and lists parents before their children.'
          items:
            type: object
            required: [id, name, node, start_ms, duration_ms]
            additionalProperties: false
            properties:
              id: {type: string, description: '`id` and `parent` are 16 hex digits. The first span has a parent only if the request had a traceparent.'}
              parent: {type: string, description: '`id` and `parent` are 16 hex digits. The first span has a parent only if the request had a traceparent.'}
              name: {type: string}
              node: {type: string, description: '`node` is the node that recorded the span. `peer` is the node that it called, if any.'}
              peer: {type: string, description: '`node` is the node that recorded the span. `peer` is the node that it called, if any.'}
              start_ms: {type: number, description: '`start_ms` is the offset from the start of the request. For a running span, `duration_ms` is the time elapsed so far.'}
              duration_ms: {type: number, description: '`start_ms` is the offset from the start of the request. For a running span, `duration_ms` is the time elapsed so far.'}
              outcome: {type: string, description: '`outcome` is the HTTP status of the request, or one word for a step. It is omitted while the span runs.'}
              failed: {type: boolean}
              attributes: {type: object, additionalProperties: {type: string}}
        missing: {type: array, description: '`missing` names the nodes that the request was forwarded to and whose spans are not known.', items: {type: string}}
        omitted: {type: integer, description: '`omitted` is the number of spans that were dropped because a node records at most 128 per request.'}
    Way:
      # Generated from admin.PingResult.
      type: object
      required: [ok, round_trip_ms, error]
      additionalProperties: false
      properties:
        ok: {type: boolean}
        round_trip_ms: {type: number, description: '`round_trip_ms` is 0 if there was no response.', minimum: 0}
        error: {type: string, description: '`error` is empty if the probe succeeded.'}
    Replay:
      # Generated from admin.ReplayDocument.
      type: object
      required: [pending]
      additionalProperties: false
      properties:
        pending: {type: integer, description: '`pending` is the number of hints waiting to be delivered.', minimum: 0}
    Compaction:
      # Generated from admin.Compaction.
      type: object
      required: [running, percent]
      additionalProperties: false
      properties:
        running: {type: boolean, description: '`running` is true from a request until the compaction ends, also across a restart. `percent` is its progress.'}
        percent: {type: integer, description: '`running` is true from a request until the compaction ends, also across a restart. `percent` is its progress.', maximum: 100, minimum: 0}
        error: {type: string, description: '`error` says why the last compaction has failed. The node retries it within an hour.'}
    Convergence:
      # Generated from admin.Convergence.
      type: object
      required: [node, converged, oldest_proof_seconds, partitions, pairs_total, stale, unproven, unreachable, filling, hints, tombstones, purge_blockers, verified_seconds_ago]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the node that queried the others.'}
        converged: {type: boolean, description: '`converged` reports whether every member responded, the proof of every pair still holds, no hints are stored, no partition is bootstrapping, and no member is damaged.'}
        oldest_proof_seconds: {type: [number, "null"], description: '`oldest_proof_seconds` is the age of the oldest proof, or null if some pair has never been proven equal.', minimum: 0}
        partitions: {type: integer, minimum: 1}
        pairs_total: {type: integer, description: '`pairs_total` is the number of pairs of in-sync owners across all partitions. `stale` is the number of pairs without a valid proof, and `unproven` is the subset of those that have never been proven equal.', minimum: 0}
        stale: {type: integer, description: '`pairs_total` is the number of pairs of in-sync owners across all partitions. `stale` is the number of pairs without a valid proof, and `unproven` is the subset of those that have never been proven equal.', minimum: 0}
        unproven: {type: integer, description: '`pairs_total` is the number of pairs of in-sync owners across all partitions. `stale` is the number of pairs without a valid proof, and `unproven` is the subset of those that have never been proven equal.', minimum: 0}
        pairs: {type: array, description: '`pairs` is sorted by partition and name. It is omitted if the request has pairs=false. With stale=true, it has only the pairs without a valid proof.', items: {$ref: '#/components/schemas/ConvergencePair'}}
        unreachable: {type: array, description: '`unreachable` names the members that did not respond.', items: {type: string}}
        damaged: {type: array, description: '`damaged` names the members that know of keys which they cannot read, until they have repaired them or the loss has been accepted.', items: {type: string}}
        filling: {type: integer, description: '`filling` is the number of partitions that members are bootstrapping, summed over all members.', minimum: 0}
        hints: {type: integer, description: '`hints` is the total number of hints that the members store.', minimum: 0}
        tombstones: {type: integer, description: '`tombstones` is the number of tombstones that have not been purged, summed over all replicas. A deleted key with three owners counts three times.', minimum: 0}
        purge_blockers:
          type: array
          description: '`purge_blockers` lists the nodes that prevent tombstones from being purged, each with one reason.'
          items:
            type: object
            required: [node, reason]
            additionalProperties: false
            properties:
              node: {type: string}
              reason: {type: string}
        verified_seconds_ago: {type: [number, "null"], description: '`verified_seconds_ago` is the age of the oldest last complete scrub among the members that responded, or null if one of them has never completed a scrub. `converged` does not depend on it.', minimum: 0}
    ConvergencePair:
      description: Two owners of a partition. Both report on the pair, and the more recent proof is used.
      # Generated from admin.ConvergencePair.
      type: object
      required: [partition, a, b, proven_seconds_ago, holds]
      additionalProperties: false
      properties:
        partition: {type: integer, minimum: 0}
        a: {type: string, description: '`a` and `b` are the names of the two owners, in sorted order.'}
        b: {type: string, description: '`a` and `b` are the names of the two owners, in sorted order.'}
        proven_seconds_ago: {type: [number, "null"], description: '`proven_seconds_ago` is the age of the proof, or null if the owners have never been proven equal.', minimum: 0}
        holds: {type: boolean, description: '`holds` reports whether the proof is still valid: neither owner has recorded a later event that could have made them diverge. Examples are that the other owner has been down or restarted, or that a later exchange did not end with equal replicas.'}
    Repair:
      # Generated from admin.RepairStatus.
      type: object
      required: [node, running, pairs_done, pairs_total, keys_shipped, bytes_shipped, members, unreachable]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the node that queried the others.'}
        running: {type: boolean, description: '`running` reports whether any member is running a repair.'}
        pairs_done: {type: integer, description: '`pairs_done` counts the pairs that were compared and made equal, out of the `pairs_total` that were selected for repair.', minimum: 0}
        pairs_total: {type: integer, description: '`pairs_done` counts the pairs that were compared and made equal, out of the `pairs_total` that were selected for repair.', minimum: 0}
        keys_shipped: {type: integer, description: '`keys_shipped` and `bytes_shipped` measure the objects that were sent or fetched because a replica lacked them.', minimum: 0}
        bytes_shipped: {type: integer, description: '`keys_shipped` and `bytes_shipped` measure the objects that were sent or fetched because a replica lacked them.', minimum: 0}
        members:
          type: array
          description: '`members` has one entry for each member that responded.'
          items:
            type: object
            required: [node, id, running, pairs_done, pairs_total, keys_shipped, bytes_shipped, unreachable]
            additionalProperties: false
            properties:
              node: {type: string}
              id: {type: integer, description: '`id` distinguishes the repairs that the member has run since it started. It is 0 if there has been none.', minimum: 0}
              running: {type: boolean}
              started: {type: string, format: date-time, description: '`started` is omitted if the member has not run a repair.'}
              pairs_done: {type: integer, description: '`pairs_done` counts the pairs that were compared and made equal, out of the `pairs_total` that were selected for repair.', minimum: 0}
              pairs_total: {type: integer, description: '`pairs_done` counts the pairs that were compared and made equal, out of the `pairs_total` that were selected for repair.', minimum: 0}
              keys_shipped: {type: integer, description: '`keys_shipped` and `bytes_shipped` measure the objects that were sent or fetched because a replica lacked them.', minimum: 0}
              bytes_shipped: {type: integer, description: '`keys_shipped` and `bytes_shipped` measure the objects that were sent or fetched because a replica lacked them.', minimum: 0}
              unreachable: {type: array, description: '`unreachable` names the members whose pairs could not be compared.', items: {type: string}}
        unreachable: {type: array, description: '`unreachable` names the members that did not respond.', items: {type: string}}
    Scrub:
      # Generated from admin.ScrubStatus.
      type: object
      required: [node, members, unreachable]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the member that queried the others.'}
        members:
          type: array
          description: '`members` are the members that responded, sorted by name.'
          items:
            type: object
            required: [node, pass, running, bytes_done, bytes_total, damaged_files, repairing, keys_lost, verified_seconds_ago]
            additionalProperties: false
            properties:
              node: {type: string}
              pass: {type: integer, description: '`pass` counts the member''s passes, also across restarts. It is 0 before the first.', minimum: 0}
              running: {type: boolean}
              bytes_done: {type: integer, description: '`bytes_total` is the size of the table files when the pass began. `bytes_done` is the part that has been verified, or that compactions have rewritten since.', minimum: 0}
              bytes_total: {type: integer, description: '`bytes_total` is the size of the table files when the pass began. `bytes_done` is the part that has been verified, or that compactions have rewritten since.', minimum: 0}
              damaged_files: {type: integer, description: '`damaged_files` counts the files in which the pass has found damage.', minimum: 0}
              error: {type: string, description: '`error` explains why a file could not be verified. A pass with an error does not count as complete.'}
              repairing: {type: boolean, description: '`repairing` reports that the member has damage that it has not repaired yet.'}
              keys_lost: {type: boolean, description: '`keys_lost` reports that the member has damaged keys that no replica could restore.'}
              verified_seconds_ago: {type: [number, "null"], description: '`verified_seconds_ago` is the time since the last complete pass began, or null if there was none.', minimum: 0}
        unreachable: {type: array, description: '`unreachable` are the names of the members that did not respond.', items: {type: string}}
    Health:
      # Generated from admin.Health.
      type: object
      required: [node, at, healthy, findings, nodes]
      additionalProperties: false
      properties:
        node: {type: string, description: '`node` is the name of the node that made the assessment, and `at` is when it did. All times in the assessment use that node''s clock.'}
        at: {type: string, format: date-time, description: '`node` is the name of the node that made the assessment, and `at` is when it did. All times in the assessment use that node''s clock.'}
        healthy: {type: boolean, description: '`healthy` reports whether no finding is more severe than a `note`.'}
        findings: {type: array, description: '`findings` is sorted by severity, most severe first.', items: {$ref: '#/components/schemas/Finding'}}
        nodes:
          type: array
          description: '`nodes` lists the members that have not been removed, sorted by name.'
          items:
            type: object
            required: [name, http, up]
            additionalProperties: false
            properties:
              name: {type: string}
              http: {type: string, description: '`http` is the host:port of the member''s API and web console.'}
              up: {type: boolean, description: '`up` reports whether at least one member can reach this member.'}
              vitals:
                type: object
                description: '`vitals` is omitted if the assessing node has no recent report from this member.'
                required: [version, uptime_seconds, clock_offset_seconds, disk_used_bytes, disk_free_bytes, disk_total_bytes, disk_floor_bytes]
                additionalProperties: false
                properties:
                  version: {type: string}
                  uptime_seconds: {type: number, minimum: 0}
                  clock_offset_seconds: {type: number, description: '`clock_offset_seconds` is how far the member''s clock is ahead of the median clock of all members.'}
                  disk_used_bytes: {type: integer, description: '`disk_used_bytes` is the size of the member''s store. `disk_free_bytes` and `disk_total_bytes` describe the file system, and are -1 if unknown. The node rejects new values while less than `disk_floor_bytes` is free.', minimum: 0}
                  disk_free_bytes: {type: integer, description: '`disk_used_bytes` is the size of the member''s store. `disk_free_bytes` and `disk_total_bytes` describe the file system, and are -1 if unknown. The node rejects new values while less than `disk_floor_bytes` is free.', minimum: -1}
                  disk_total_bytes: {type: integer, description: '`disk_used_bytes` is the size of the member''s store. `disk_free_bytes` and `disk_total_bytes` describe the file system, and are -1 if unknown. The node rejects new values while less than `disk_floor_bytes` is free.', minimum: -1}
                  disk_floor_bytes: {type: integer, description: '`disk_used_bytes` is the size of the member''s store. `disk_free_bytes` and `disk_total_bytes` describe the file system, and are -1 if unknown. The node rejects new values while less than `disk_floor_bytes` is free.', minimum: 0}
                  verified_seconds_ago: {type: number, description: '`verified_seconds_ago` is the time since its last complete scrub began, or omitted if there was none.', minimum: 0}
        links: {type: array, description: '`links` lists the links to other clusters, as in /v1/links. Their progress may be five seconds old.', items: {$ref: '#/components/schemas/Link'}}
    Finding:
      description: |
        A finding is identified by its name and subject. Its text fields are human-readable and
        must not be parsed.
      # Generated from admin.Finding.
      type: object
      required: [name, severity, subject, since, summary, impact, steps]
      additionalProperties: false
      properties:
        name: {type: string, description: '`name` is the kind of finding, such as "DiskFull". The corresponding alert has the same name.'}
        severity: {type: string, enum: [critical, warning, planned, note], description: '`critical` is for a fault that is affecting clients now, or for a node that refuses backups. `warning` is for a fault that the cluster is tolerating, or that is imminent. `planned` is for an operator-initiated change in progress, such as a restart, join or leave. `note` is for advice. A cluster that has only notes is healthy.'}
        subject: {type: string, description: '`subject` is the name of the affected node, or two comma-separated names for the link between two nodes, or "zone NAME". It is empty if the finding concerns the whole cluster.'}
        nodes: {type: array, description: '`nodes` lists the members of the zone, if the subject is a zone.', items: {type: string}}
        since: {type: string, format: date-time, description: '`since` is the time at which a member first detected the condition.'}
        summary: {type: string, description: '`summary` describes the problem.', minLength: 1}
        bucket: {type: string, description: '`bucket` is the heaviest bucket if the finding reports an overload. See `TopRow` for aliases.'}
        impact: {type: string, description: '`impact` describes the problem''s effect on clients.', minLength: 1}
        steps:
          type: array
          description: '`steps` lists the recommended actions, in order.'
          items:
            type: object
            required: [text]
            additionalProperties: false
            properties:
              text: {type: string}
              command: {type: string, description: '`command` is a shell command.'}
        runbook: {type: string, description: '`runbook` is the path of the runbook in the source tree. It is omitted if `steps` is sufficient.'}
    History:
      # Generated from admin.History.
      type: object
      required: [start, step_seconds, cluster, nodes]
      additionalProperties: false
      properties:
        start: {type: string, format: date-time, description: '`start` is the start of the first step, by the responding node''s clock.'}
        step_seconds: {type: number}
        cluster: {$ref: '#/components/schemas/Traffic', description: '`cluster` is the combined traffic of all nodes.'}
        nodes: {type: object, description: '`nodes` maps each member''s name to the traffic that clients sent to it.', additionalProperties: {$ref: '#/components/schemas/Traffic'}}
    Traffic:
      # Generated from admin.Traffic.
      type: object
      required: [reads, writes, errors, p50_ms, p99_ms]
      additionalProperties: false
      properties:
        reads: {$ref: '#/components/schemas/Series', description: '`reads`, `writes` and `errors` are in requests per second. `errors` counts the reads and writes that failed with a status of 500 or higher.'}
        writes: {$ref: '#/components/schemas/Series', description: '`reads`, `writes` and `errors` are in requests per second. `errors` counts the reads and writes that failed with a status of 500 or higher.'}
        errors: {$ref: '#/components/schemas/Series', description: '`reads`, `writes` and `errors` are in requests per second. `errors` counts the reads and writes that failed with a status of 500 or higher.'}
        p50_ms: {$ref: '#/components/schemas/Series', description: '`p50_ms` and `p99_ms` are percentiles of the latency in milliseconds. They leave out batches of more than 32 operations, and the listings that are not within one partition key.'}
        p99_ms: {$ref: '#/components/schemas/Series', description: '`p50_ms` and `p99_ms` are percentiles of the latency in milliseconds. They leave out batches of more than 32 operations, and the listings that are not within one partition key.'}
    Series:
      type: array
      description: One value per step, oldest first. Null if the value is unknown.
      items: {type: [number, 'null']}
    Events:
      # Generated from admin.Events.
      type: object
      required: [events]
      additionalProperties: false
      properties:
        events:
          type: array
          items:
            type: object
            required: [at, kind, text]
            additionalProperties: false
            properties:
              at: {type: string, format: date-time, description: '`at` is the time of the event, by the responding node''s clock.'}
              kind: {type: string, enum: [member, fault, repair, operator], description: '`member` records that a member joined, started, stopped, left or was removed. `fault` records the start of a warning or critical finding. `repair` records that such a finding ended, or that replicas were repaired. `operator` records a change that an operator made through the API.'}
              text: {type: string, description: '`text` is a human-readable sentence that describes the event. Programs must not parse it.'}
          maxItems: 500
    Top:
      # Generated from admin.Top.
      type: object
      required: [seconds, missing, total, buckets, users, keys, key_margin, partition_keys, partition_key_margin]
      additionalProperties: false
      properties:
        seconds: {type: integer, description: '`seconds` is the time that the figures cover, between 50 and 60.', maximum: 60, minimum: 50}
        missing: {type: array, description: '`missing` names the members that did not respond. The requests of their clients are left out.', items: {type: string}}
        total: {$ref: '#/components/schemas/TopRow'}
        buckets: {type: array, description: '`buckets` and `users` are ordered by load, and `keys` by requests.', items: {$ref: '#/components/schemas/TopRow'}}
        users: {type: array, description: '`buckets` and `users` are ordered by load, and `keys` by requests.', items: {$ref: '#/components/schemas/TopRow'}}
        keys: {type: array, description: '`buckets` and `users` are ordered by load, and `keys` by requests.', items: {$ref: '#/components/schemas/TopRow'}}
        key_margin: {type: integer, format: int64, description: '`key_margin` is the number of requests that the row of a key may lack. A key that does not stand out by this margin may be omitted.'}
        partition_keys: {type: array, description: '`partition_keys` and `partition_key_margin` are like `keys` and `key_margin`, for the buckets that have a partition delimiter. They include range reads. The key of a row ends with the delimiter, unless the row is for a key that lacks the delimiter.', items: {$ref: '#/components/schemas/TopRow'}}
        partition_key_margin: {type: integer, format: int64, description: '`partition_keys` and `partition_key_margin` are like `keys` and `key_margin`, for the buckets that have a partition delimiter. They include range reads. The key of a row ends with the delimiter, unless the row is for a key that lacks the delimiter.'}
    TopRow:
      # Generated from admin.TopRow.
      type: object
      required: [load_percent, requests, writes, errors, slow, bytes_in, bytes_out, p50_ms, p99_ms]
      additionalProperties: false
      properties:
        bucket: {type: string, description: '`bucket` is the bucket''s name. It is omitted for users. A caller without rights on the bucket gets its alias.'}
        alias: {type: string, description: '`alias` is set for the buckets of a secure cluster. It begins with "#", and also replaces the name in findings and metrics.'}
        user: {type: string, description: '`user` is omitted for anonymous requests.'}
        key: {type: string, description: '`key` is set only for admins. `key_encoding` is "base64" if the key is not valid UTF-8.'}
        key_encoding: {type: string, enum: [base64], description: '`key` is set only for admins. `key_encoding` is "base64" if the key is not valid UTF-8.'}
        load_percent: {type: number, description: '`load_percent` is the row''s share of all requests, weighted by their cost and their duration.'}
        requests: {type: integer, format: int64, description: '`requests` counts each operation of a batch and each key of a Redis command. It includes `writes` and `errors`, which are server errors and rejections because of overload.'}
        writes: {type: integer, format: int64, description: '`requests` counts each operation of a batch and each key of a Redis command. It includes `writes` and `errors`, which are server errors and rejections because of overload.'}
        errors: {type: integer, format: int64, description: '`requests` counts each operation of a batch and each key of a Redis command. It includes `writes` and `errors`, which are server errors and rejections because of overload.'}
        slow: {type: integer, format: int64, description: '`slow` is the number of `requests` that are still waiting for a slow client.'}
        over_quota: {type: integer, format: int64, description: '`over_quota` is the number of `writes` that a bucket''s quota has refused. They are not `errors`.'}
        bytes_in: {type: integer, format: int64, description: '`bytes_in` and `bytes_out` are the sizes of the requests and the responses, without headers.'}
        bytes_out: {type: integer, format: int64, description: '`bytes_in` and `bytes_out` are the sizes of the requests and the responses, without headers.'}
        p50_ms: {type: number, description: '`p50_ms` and `p99_ms` are percentiles of the latency, in milliseconds.'}
        p99_ms: {type: number, description: '`p50_ms` and `p99_ms` are percentiles of the latency, in milliseconds.'}
    Probe:
      # Generated from admin.Probe.
      type: object
      required: [status, node, version]
      additionalProperties: false
      properties:
        status: {type: string, enum: [ok, ready], description: '`status` is "ok" or "ready".'}
        node: {type: string}
        version: {type: string}
    Patch:
      description: A list of operations, or a merge patch.
      oneOf:
        - $ref: '#/components/schemas/MapOperations'
        - $ref: '#/components/schemas/MergePatch'
    MergePatch:
      type: object
      description: |
        A JSON Merge Patch (RFC 7396). It is rejected if one of its objects, outside an array, has
        the form of an operation. Use the operation `set` to store such an object.
    MapOperations:
      type: array
      maxItems: 1000
      items: {$ref: '#/components/schemas/MapOperation'}
    MapOperation:
      type: object
      required: [op, path]
      additionalProperties: false
      properties:
        op: {type: string, enum: [set, remove, add-to-set, remove-from-set, increment, test, test-absent]}
        path: {type: string, description: 'A JSON Pointer (RFC 6901) to a field. Only the path of a test can lead into an array. In a linearizable bucket, a test or an increment can name the whole value with the empty path.'}
        value: {description: 'The new value for `set`, the expected value for `test`, or the member for `add-to-set` and `remove-from-set`.'}
        operator: {type: string, enum: ['=', '!=', '<', '<=', '>', '>=', prefix, exists], description: 'Makes `test` compare the field with `value` as a filter does.'}
        delta: {type: number, description: 'The amount for `increment`. A map needs a 64-bit integer, and a linearizable bucket adds any number exactly.'}
        min: {type: number, description: 'In a linearizable bucket: a negative `delta` fails with 412 if the result would be lower.'}
        max: {type: number, description: 'In a linearizable bucket: a positive `delta` fails with 412 if the result would be higher.'}
    Batch:
      type: object
      required: [operations]
      additionalProperties: false
      properties:
        operations:
          type: array
          minItems: 1
          maxItems: 1000
          items: {$ref: '#/components/schemas/BatchOperation'}
    BatchOperation:
      description: |
        Requires either `key` or `key_base64`. A put also requires either `value` or
        `value_base64`, and an add requires `delta`. The other fields correspond to the headers
        and parameters of a single request. The value's fields apply to puts, `expires_at` to
        puts and adds, `ttl` to puts, adds and patches, `initial_ttl` to adds and patches, `context`
        to everything except adds, and `if_match`, `if_none_match` and `idempotency_key` to writes.
      # Generated from client.OpDocument.
      type: object
      required: [op]
      additionalProperties: false
      properties:
        op: {type: string, enum: [get, put, delete, add, patch, check], description: '`check` has the conditions of a write, but changes nothing. Only a transaction can have one.'}
        key: {type: string, maxLength: 1280, minLength: 1}
        key_base64: {type: string, description: '`key_base64` replaces `key` for a key that is not valid UTF-8.'}
        value: {type: string}
        value_base64: {type: string, description: '`value_base64` replaces `value` for a value that is not valid UTF-8.'}
        content_type: {type: string, default: application/octet-stream}
        meta: {type: object, additionalProperties: {type: string}}
        ttl: {$ref: '#/components/schemas/Duration'}
        initial_ttl: {$ref: '#/components/schemas/Duration'}
        expires_at: {type: string, format: date-time}
        default_expiry: {type: boolean, description: '`default_expiry` is for copying a value. It makes `expires_at` count as an expiry from the bucket''s time to live, which a later patch or add renews.'}
        context: {type: string, description: '`context` is like the header X-Starling-Context: a token, or "none" for an empty context.', pattern: '^[A-Za-z0-9_~-]*$'}
        if_match: {type: string, description: '`if_match` is like the header If-Match. With "*", the key must exist.'}
        if_none_match: {type: string, description: '`if_none_match` is like the header If-None-Match of a write.'}
        idempotency_key: {type: string, description: '`idempotency_key` is like the header Idempotency-Key. The batch''s header Idempotency-Age applies to all of its operations.', pattern: '^[ -~]{1,255}$'}
        delta: {type: integer, format: int64, description: '`delta` is the amount to add to the counter.'}
        min: {type: integer, format: int64, description: 'In a linearizable bucket, a negative `delta` fails with 412 if the result would be lower than `min`, and a positive one if the result would be higher than `max`.'}
        max: {type: integer, format: int64, description: 'In a linearizable bucket, a negative `delta` fails with 412 if the result would be lower than `min`, and a positive one if the result would be higher than `max`.'}
        patch: {description: '`patch` is the body of a PATCH request, which is a merge patch or a list of operations.'}
    Transaction:
      type: object
      required: [operations]
      additionalProperties: false
      properties:
        operations:
          type: array
          minItems: 1
          maxItems: 100
          items: {$ref: '#/components/schemas/TransactionOperation'}
    TransactionOperation:
      description: |
        Like the operation of a batch, but without `idempotency_key`. A check requires `if_match`,
        `if_none_match`, `context`, or a `patch` that has only tests.
      # Generated from client.TransactionOpDocument.
      type: object
      required: [op]
      additionalProperties: false
      properties:
        op: {type: string, enum: [get, put, delete, add, patch, check], description: '`check` has the conditions of a write, but changes nothing. Only a transaction can have one.'}
        key: {type: string, maxLength: 1280, minLength: 1}
        key_base64: {type: string, description: '`key_base64` replaces `key` for a key that is not valid UTF-8.'}
        value: {type: string}
        value_base64: {type: string, description: '`value_base64` replaces `value` for a value that is not valid UTF-8.'}
        content_type: {type: string, default: application/octet-stream}
        meta: {type: object, additionalProperties: {type: string}}
        ttl: {$ref: '#/components/schemas/Duration'}
        initial_ttl: {$ref: '#/components/schemas/Duration'}
        expires_at: {type: string, format: date-time}
        default_expiry: {type: boolean, description: '`default_expiry` is for copying a value. It makes `expires_at` count as an expiry from the bucket''s time to live, which a later patch or add renews.'}
        context: {type: string, description: '`context` is like the header X-Starling-Context: a token, or "none" for an empty context.', pattern: '^[A-Za-z0-9_~-]*$'}
        if_match: {type: string, description: '`if_match` is like the header If-Match. With "*", the key must exist.'}
        if_none_match: {type: string, description: '`if_none_match` is like the header If-None-Match of a write.'}
        idempotency_key: {type: string, description: '`idempotency_key` is like the header Idempotency-Key. The batch''s header Idempotency-Age applies to all of its operations.', pattern: '^[ -~]{1,255}$'}
        delta: {type: integer, format: int64, description: '`delta` is the amount to add to the counter.'}
        min: {type: integer, format: int64, description: 'In a linearizable bucket, a negative `delta` fails with 412 if the result would be lower than `min`, and a positive one if the result would be higher than `max`.'}
        max: {type: integer, format: int64, description: 'In a linearizable bucket, a negative `delta` fails with 412 if the result would be lower than `min`, and a positive one if the result would be higher than `max`.'}
        patch: {description: '`patch` is the body of a PATCH request, which is a merge patch or a list of operations.'}
        bucket: {type: string, description: '`bucket` is the bucket of the key. The default is the bucket in the path of the request.'}
    TransactionResults:
      # Generated from client.TransactionResultsDocument.
      type: object
      required: [results]
      additionalProperties: false
      properties:
        results: {type: array, description: '`results` are in the order of the operations. A result has status 409 and the problem result-lost if an earlier attempt has applied the operation, and its value is no longer known.', items: {$ref: '#/components/schemas/BatchResult'}}
        repeated: {type: boolean, description: '`repeated` is true if an earlier request with the same idempotency key has applied the transaction, so that this request has changed nothing.'}
    FailedOperation:
      # Generated from client.FailedOperation.
      type: object
      required: [index, type, detail]
      additionalProperties: false
      properties:
        index: {type: integer, description: '`index` counts the operations of the transaction from 0.', minimum: 0}
        type: {type: string, description: '`type` and `detail` describe the failure, as in the problem document of a single request.'}
        detail: {type: string, description: '`type` and `detail` describe the failure, as in the problem document of a single request.'}
        etag: {type: string, description: '`etag` and `fence` describe the key''s current value, if it has one and a condition has failed.'}
        fence: {type: string, description: '`etag` and `fence` describe the key''s current value, if it has one and a condition has failed.'}
        condition:
          type: object
          description: '`condition` is set if a test or a bound has failed.'
          required: [index, kind, path]
          properties:
            index: {type: integer, description: '`index` counts the operations of the patch from 0.', minimum: 0}
            kind: {type: string, enum: [test, test-absent, min, max], description: '`kind` is "test", "test-absent", "min" or "max".'}
            path: {type: string, description: '`path` is the operation''s path. It is empty for an increment.'}
    BatchResults:
      # Generated from client.ResultsDocument.
      type: object
      required: [results]
      additionalProperties: false
      properties:
        results: {type: array, items: {$ref: '#/components/schemas/BatchResult'}}
    BatchResult:
      description: |
        The headers and body that the equivalent single request would return: the fields from
        `dot` to `value` for 200, `siblings` for 300, and `problem` for 400 and above. A
        successful add has the same form as a get, with the count in `value`. So does a successful
        patch, with the new document in `value`, unless the batch has `Prefer: return=minimal`.
        Both have `expires_at` only if the operation has a `ttl`.
      # Generated from client.ResultDocument.
      type: object
      required: [status]
      additionalProperties: false
      properties:
        status: {type: integer, maximum: 599, minimum: 200}
        context: {$ref: '#/components/schemas/Context'}
        etag: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
        replicas: {type: string, pattern: '^acked=[0-9]+ hinted=[0-9]+ required=[0-9]+$'}
        fence: {type: string, description: '`fence` is the fencing token of a get or a put in a linearizable bucket, as in the header Starling-Fence.', pattern: '^[0-9]+$'}
        partial_read: {type: string, description: '`partial_read` is the bucket''s conflict mode if fewer than R replicas responded to a get, as in the header Starling-Partial-Read.'}
        coordinator: {type: string, description: '`coordinator` is the node that coordinated a write.'}
        dot: {$ref: '#/components/schemas/Dot', description: '`dot` is an opaque identifier of the write. It is omitted if `value` has only chosen fields.'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time, description: '`expires_at` is omitted for a value without a TTL.'}
        default_expiry: {type: boolean, description: '`default_expiry` is true if `expires_at` came from the bucket''s TTL.'}
        meta: {type: object, description: '`meta` holds the X-Starling-Meta-* headers, by lower-case name without the prefix.', additionalProperties: {type: string}}
        encoding: {type: string, enum: [utf-8, base64], description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        value: {type: string, description: '`encoding` is the encoding of `value`: "utf-8", or "base64" if the value is not valid UTF-8.'}
        siblings: {type: array, description: '`siblings` holds the values for status 300.', items: {$ref: '#/components/schemas/Sibling'}, minItems: 2}
        problem: {$ref: '#/components/schemas/Problem'}
    Problem:
      description: RFC 9457.
      # Generated from client.Problem.
      type: object
      required: [type, title, status, detail, retryable]
      additionalProperties: false
      properties:
        type:
          type: string
          enum:
          - /problems/attempt-refused
          - /problems/backup-not-found
          - /problems/bad-body
          - /problems/bad-bucket
          - /problems/bad-context
          - /problems/bad-cursor
          - /problems/bad-header
          - /problems/bad-key
          - /problems/bad-parameter
          - /problems/batch-answer-too-large
          - /problems/bucket-dropped
          - /problems/bucket-dropping
          - /problems/canceled
          - /problems/condition-failed
          - /problems/conflicts-differ
          - /problems/contended
          - /problems/context-not-visible
          - /problems/counter-busy
          - /problems/counter-out-of-range
          - /problems/cross-origin
          - /problems/cursor-expired
          - /problems/deadline-exceeded
          - /problems/disk-full
          - /problems/feature-off
          - /problems/feed-unavailable
          - /problems/forbidden
          - /problems/hedge-refused
          - /problems/hints-full
          - /problems/idempotency-key-reused
          - /problems/in-doubt
          - /problems/index-not-found
          - /problems/index-not-ready
          - /problems/internal
          - /problems/invalid-request
          - /problems/key-not-found
          - /problems/length-required
          - /problems/link-conflict
          - /problems/link-not-found
          - /problems/link-paused
          - /problems/link-unavailable
          - /problems/map-changed
          - /problems/map-too-large
          - /problems/method-not-allowed
          - /problems/no-change-feed
          - /problems/no-such-node
          - /problems/no-such-resource
          - /problems/not-acceptable
          - /problems/not-ready
          - /problems/outcome-forgotten
          - /problems/outcome-unknown
          - /problems/overloaded
          - /problems/precondition
          - /problems/quorum-not-reached
          - /problems/quota-exceeded
          - /problems/repair-running
          - /problems/replica-corrupt
          - /problems/result-lost
          - /problems/revocation-incomplete
          - /problems/ring-changing
          - /problems/siblings-too-large
          - /problems/stamp-in-future
          - /problems/target-not-allowed
          - /problems/target-unusable
          - /problems/tls-required
          - /problems/too-many-index-entries
          - /problems/too-many-siblings
          - /problems/too-many-streams
          - /problems/too-many-tries
          - /problems/too-many-waiters
          - /problems/unauthenticated
          - /problems/unknown-host
          - /problems/unreachable
          - /problems/unsupported-patch-type
          - /problems/value-does-not-fit
          - /problems/value-too-large
          - /problems/wrong-cluster
          description: '`type` is a stable identifier of the kind of problem, for example "/problems/quorum".'
        title: {type: string}
        status: {type: integer, maximum: 599, minimum: 400}
        detail: {type: string, description: '`detail` says what happened and what to do.', minLength: 1}
        retryable: {type: boolean, description: '`retryable` reports whether the same request, unchanged, may succeed later.'}
        parameter: {type: string, description: 'For status 400, `parameter` or `header` names the invalid query parameter or header. `parameter` may also name the invalid field of a batch operation.'}
        header: {type: string, description: 'For status 400, `parameter` or `header` names the invalid query parameter or header. `parameter` may also name the invalid field of a batch operation.'}
        maybe_applied: {type: boolean, description: '`maybe_applied` reports whether a failed write may have taken effect.'}
        applied: {type: boolean, description: '`applied` is true if the write has certainly taken effect, and only its result is lost.'}
        required: {type: integer, description: '`required` and `received` are the numbers of required and successful replica responses.', minimum: 0}
        received: {type: integer, description: '`required` and `received` are the numbers of required and successful replica responses.', minimum: 0}
        replicas:
          type: array
          description: '`replicas` lists the replicas that failed.'
          items:
            type: object
            required: [node, error]
            additionalProperties: false
            properties:
              node: {type: string}
              error: {type: string}
        lost_partitions: {type: array, description: '`lost_partitions` and `at_risk_partitions` are set when a membership change is rejected. They list the partitions that would be left with no in-sync replica, and with fewer than a quorum. Each list is truncated to 1,000 entries.', items: {type: integer, minimum: 0}}
        at_risk_partitions: {type: array, description: '`lost_partitions` and `at_risk_partitions` are set when a membership change is rejected. They list the partitions that would be left with no in-sync replica, and with fewer than a quorum. Each list is truncated to 1,000 entries.', items: {type: integer, minimum: 0}}
        etag: {type: string, description: '`etag` and `fence` describe the current value, if there is one, when a write condition fails. A key without a value has only an `etag`.'}
        fence: {type: string, description: '`etag` and `fence` describe the current value, if there is one, when a write condition fails. A key without a value has only an `etag`.'}
        condition:
          type: object
          description: '`condition` is set if a test or a bound has stopped a patch or an increment. After a retry, it is omitted if that condition holds again.'
          required: [index, kind, path]
          properties:
            index: {type: integer, description: '`index` counts the operations of the patch from 0.', minimum: 0}
            kind: {type: string, enum: [test, test-absent, min, max], description: '`kind` is "test", "test-absent", "min" or "max".'}
            path: {type: string, description: '`path` is the operation''s path. It is empty for an increment.'}
        failures: {type: array, description: '`failures` lists the operations for which a transaction was refused, in their order.', items: {$ref: '#/components/schemas/FailedOperation'}}
        revocation:
          type: object
          description: '`revocation` is set if a revocation is in effect on some members, but not yet on all.'
          required: [pending, sealed, result]
          additionalProperties: false
          properties:
            pending:
              type: array
              description: '`pending` lists the members that have not confirmed the revocation. They may still accept what was revoked.'
              items:
                type: object
                required: [name, http]
                additionalProperties: false
                properties:
                  name: {type: string}
                  http: {type: string, description: '`http` is the member''s address.'}
            sealed: {type: string, description: '`sealed` is the revocation in the form that POST /v1/revocations accepts.'}
            result: {type: object, description: '`result` is the response that the request would have had if all members had confirmed it.'}
