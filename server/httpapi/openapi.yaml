openapi: 3.1.0
info:
  title: Starling
  version: "1"
  summary: A leaderless, eventually consistent key-value store.
  description: |
    Any node takes any request. A key may have several values at once, its
    *siblings*, when writes did not know of each other; nothing is dropped
    behind a writer's back.

    **Buckets** may be declared to do otherwise with such writes, by
    `conflicts`: to show the newest (`lww`), or to make one value of all, the
    largest or smallest number (`max`, `min`), the union of arrays (`union`), the
    merge of objects (`json-merge`), or the sum of increments (`counter`).
    A bucket with `redis` holds the keys of the Redis protocol.
    In one that is `linearizable` the owners of a key agree on every read and
    write, whatever consistency is asked for, and writes may have conditions.

    **The context.** Every answer about a key bears an `X-Starling-Context`
    that stands for what the caller has now seen. Pass it back with the next
    write of that key: the write then replaces exactly that. A write without a
    context replaces all that is there, seen or not. A context is opaque, bound to
    its key, and must be passed on unchanged.

    **Keys** are the rest of the path, percent-decoded once: `a/b` and `a%2Fb`
    are the key `a/b`, `a%252Fb` is the key `a%2Fb`. Nothing is cleaned, so
    `..` and `//` are part of a key. OpenAPI has no notation for a path
    parameter with slashes: `{key}` takes all the rest of the path.

    **Errors** are problem documents (RFC 9457) with a stable `type`. Unknown,
    repeated or malformed query parameters are refused, never ignored. Two
    answers come from the HTTP layer before any route is looked at and are
    plain text: 400 to what is no HTTP or no URL, such as a malformed
    percent-escape, and 431 to a header of more than 128 KiB. An unknown path is
    a 404 problem, a method that a path does not take a 405 problem with
    `Allow`. `OPTIONS` of any path, and of `*`, is answered 204 with `Allow`; that
    of `/` and `*` is a 503 problem while `/readyz` is one, as some load balancers
    ask so whether a node takes requests.

    A **refusal** may come before the body was sent. What is still sent is taken
    in for some seconds, 64 MiB at most, so that the answer is not lost.

    **Access.** A node with `security: require` speaks HTTPS only, and needs
    credentials. The `x-access` of each operation says whose: `anyone` needs none,
    `user` is any user, `bucket` is one with any right in that bucket, and the other
    words are rights, of which the caller needs all. `admin` has every right. Each
    operation of a batch is checked by itself, and a listing has only the keys that
    the caller may list, and with `values=true` read. `X-Starling-Trace` needs
    `operate`. `OPTIONS` needs no credentials. A node that has not compared
    revocations with a majority of the members for 15 seconds adds
    `X-Starling-Access-Age`, in seconds, to every answer that depends on them.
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
    description: What buckets differ in.
  - name: cluster
    description: Members and placement.
  - name: access
    description: Users, their credentials and rights, and gossip keys. While security is off, these answer 409.
  - name: backups
    description: Backups and restores; docs/how-to/backup.md explains them.
  - name: operations
    description: Probes, metrics and this document.

paths:
  /:
    get:
      operationId: getConsole
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: The console, a page for people.
      description: |
        It shows the cluster as this node sees it, and the values of single keys,
        by the other resources of this document. Its files are in the node;
        nothing is loaded from elsewhere.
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
        '200': {$ref: '#/components/responses/Console'}
        '304': {$ref: '#/components/responses/ConsoleUnchanged'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}

  /console/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: The name of a file.
        schema: {type: string}
        example: console.css
    get:
      operationId: getConsoleFile
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: A file of the console.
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
        '200': {$ref: '#/components/responses/Console'}
        '304': {$ref: '#/components/responses/ConsoleUnchanged'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchFile'}
        '500': {$ref: '#/components/responses/Internal'}

  /v1/buckets:
    parameters:
      - name: count
        in: query
        description: |
          Adds every bucket that holds keys, and `usage`. With `estimate`, large
          buckets are extrapolated from a sample; `exact` reads all their values.
          Either may take up to the node's `max_timeout`.
        schema: {type: string, enum: [estimate, exact]}
      - name: after
        in: query
        description: The `next` of the previous page.
        schema: {type: string, maxLength: 64}
    get:
      operationId: listBuckets
      tags: [buckets]
      x-access: [user]
      summary: The buckets, and on request how much they hold.
      description: |
        Without `count`, the node answers by itself, with the buckets that were
        declared or dropped. With it, one owner of every partition is asked. Only
        buckets in which the caller may `list` all keys are counted.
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
        '200': {$ref: '#/components/responses/Buckets'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}:
    parameters:
      - $ref: '#/components/parameters/bucket'
    get:
      operationId: getBucket
      tags: [buckets]
      x-access: [bucket]
      summary: The properties of a bucket.
      description: Every bucket has some; one that was never declared has the defaults.
      responses:
        '200': {$ref: '#/components/responses/Bucket'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headBucket
      tags: [buckets]
      x-access: [bucket]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/Bucket'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    put:
      operationId: putBucket
      tags: [buckets]
      x-access: [admin]
      summary: Declare a bucket, or give it other properties.
      description: |
        The body has all that the bucket is to differ in: what is not named, or
        is null, is the default. `conflicts` of a declared bucket can only change
        between `siblings` and `lww`; else the answer is a 409: drop the bucket
        first. The change is durable at the node that answers, and in force at
        every member that is not in `pending`; these learn of it later.
        Only an empty bucket can become `linearizable`, which takes no
        `consistency`, `r`, `w` or `max_siblings`, and cannot be `sloppy`.
        That change needs every member, and otherwise gets a 503.
      parameters:
        - name: confirm
          in: query
          description: The name of the bucket. Required to change the properties of a bucket that is declared or has keys, and if the body names no property.
          schema: {type: string}
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BucketProperties'}
            example: {conflicts: lww, consistency: one, ttl: 24h}
      responses:
        '200': {$ref: '#/components/responses/Bucket'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/ConflictsDiffer'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
    delete:
      operationId: dropBucket
      tags: [buckets]
      x-access: [admin]
      summary: Drop a bucket with all that is in it.
      description: |
        From the answer on the bucket is empty and has the defaults. It may be
        used at once, and declared again. Its keys are deleted in the background.

        204 says that every member has confirmed. 200 names those that have not:
        they are down or out of reach, learn of the drop when they are back, before
        they serve where any other member is in reach, and bring nothing back.
        Writes that happen at the same time are in the bucket that goes or in the
        empty one. Contexts of before stand for nothing in it.

        A drop needs a majority of the owners of every partition, and otherwise gets
        a 503. If `maybe_applied` is false, the drop never takes effect. If it is true,
        writes to the bucket may be suspended until this node is reachable again or
        the drop is repeated.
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
      - $ref: '#/components/parameters/bucket'
    get:
      operationId: listKeys
      tags: [keys]
      x-access: [list]
      summary: The keys of a bucket in byte order, page by page or as a stream.
      description: |
        Keys that are deleted or expired are not listed. As many owners of every
        part of the bucket are read as `consistency` or `r` says, so that a listing
        sees what a read of each key at that consistency would see, but for one
        thing: nodes that stand in for owners have no say in which keys there
        are. With too few owners in reach the answer is 503, and a write that
        fallbacks alone have taken is listed when an owner has it.

        A page takes a bounded amount of work. It may have fewer keys than
        `limit`, or none, where many keys were deleted: as long as it is not
        `complete`, `next` is the `after` of the page that follows. Pages are read
        one after the other, so a key that is written or deleted meanwhile may be
        listed or not; one that stays is listed once.

        With `Accept: application/x-ndjson` the answer is a stream with one object
        a line, as those in `keys`, up to the last key or to `limit`. `timeout` is
        then that of each page. A stream that fails ends with the line
        `{"error": …}`, which has the problem document, and may be gone on with
        behind its last key.
      parameters:
        - $ref: '#/components/parameters/listPrefix'
        - $ref: '#/components/parameters/listAfter'
        - $ref: '#/components/parameters/listLimit'
        - $ref: '#/components/parameters/listValues'
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/trace'
      responses:
        '200': {$ref: '#/components/responses/Keys'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '406': {$ref: '#/components/responses/KeysNotAcceptable'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/buckets/{bucket}/keys/{key}:
    parameters:
      - $ref: '#/components/parameters/bucket'
      - $ref: '#/components/parameters/key'
    get:
      operationId: getKey
      tags: [keys]
      x-access: [read]
      summary: Read the value of a key, or its siblings.
      description: |
        `Accept` matters only for siblings: `application/json` is the default;
        `multipart/mixed` is for a caller who names it, at no lower weight.
        A single value is served with the `Content-Type` that it was stored
        with, and with headers that keep it from running in a browser.
        A value that has expired is not there.

        In a bucket whose `conflicts` merge the value is what all concurrent
        values make, a counter its count as a JSON number. Siblings are only
        those that do not fit, from before the bucket was declared so. With
        `conflicts=lww` it is the newest; `previous=true` asks, in place of it,
        for those that lost.
      parameters:
        - $ref: '#/components/parameters/readConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/previous'
        - $ref: '#/components/parameters/sessionContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/Value'}
        '300': {$ref: '#/components/responses/Siblings'}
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
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/previous'
        - $ref: '#/components/parameters/sessionContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/Value'}
        '300': {$ref: '#/components/responses/Siblings'}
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
    put:
      operationId: putKey
      tags: [keys]
      x-access: [write]
      summary: Write a value.
      description: |
        Without `X-Starling-Context` the value replaces what is there. With one it
        replaces what that has seen and becomes a sibling of everything else. With `conflicts=lww` it is read from then on,
        and everything else is kept for a while as what lost; in a bucket whose
        `conflicts` merge it is merged with everything else. `Content-Type` (at most 256 bytes, default
        `application/octet-stream`) and `X-Starling-Meta-*` headers (at most 32,
        names of 1 to 64 bytes, 8 KiB together, UTF-8; names are kept in lower
        case) are kept with the value and given back with it. A merged value is
        always read as `application/json`.

        With `conflicts=linearizable` a context is a condition, that the key is
        unchanged, as `If-Match` and `If-None-Match` are. Other buckets refuse these two.
        `If-Unmodified-Since`, `Content-Range` and
        `Content-Encoding` are refused, because they could not be honoured.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/expiresAt'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/writeContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
        - $ref: '#/components/parameters/prefer'
      requestBody:
        description: |
          The value: any bytes, also none, up to the node's bound (1 MiB unless
          configured), with a Content-Length or chunked. A value known to be too
          large is refused before its body is read.
        required: false
        content:
          '*/*': {}
      responses:
        '200': {$ref: '#/components/responses/Receipt'}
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
      summary: Delete what the caller has seen.
      description: |
        With a context the delete replaces what that has seen. Without one it
        first reads the key at the same consistency and deletes what it found;
        only then are `r` and `pr` allowed, and `consistency=any` reads one
        replica. A delete that is concurrent with a write loses: the value
        stays, and in a bucket whose `conflicts` merge, all that it was made of;
        with `conflicts=lww` or `redis` the later of the two wins, even if the delete
        found nothing. Deleting what is not there
        succeeds. A counter begins again at 0.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/writeContext'
        - $ref: '#/components/parameters/ifMatch'
        - $ref: '#/components/parameters/writeIfNoneMatch'
        - $ref: '#/components/parameters/idempotencyKey'
        - $ref: '#/components/parameters/idempotencyAge'
      responses:
        '204': {$ref: '#/components/responses/Deleted'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Conflict'}
        '412': {$ref: '#/components/responses/ConditionFailed'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/buckets/{bucket}/keys/{key}/add:
    parameters:
      - $ref: '#/components/parameters/bucket'
      - $ref: '#/components/parameters/key'
    post:
      operationId: addKey
      tags: [keys]
      x-access: [read, write]
      summary: Add to a counter.
      description: |
        For buckets with `conflicts=counter`; in others the answer is 422. A
        counter that is not there begins at 0. Increments from everywhere all
        count, in whatever order they reach the replicas, each once. It takes no
        context. An owner of the key must be in reach: none stands in for all.

        Who gets no answer, or one with `maybe_applied`, may repeat a request that
        had an `Idempotency-Key`, with the same key, `delta` and `ttl`: it counts
        once if the repetition has ended within 30 minutes of when the first
        request began. Later it may count again. `timeout` is 10 s at most here.
        More than half of the key's owners must answer, since they know which
        increments were counted.

        Without an `Idempotency-Key` the cluster tries the increment once and
        remembers nothing of it: one owner is enough, and there is no safe
        repetition where `maybe_applied` is true.

        With a `ttl`, or that of the bucket, all of the counter lasts as long as
        its latest increment.
      parameters:
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/addTimeout'
        - $ref: '#/components/parameters/ttl'
        - $ref: '#/components/parameters/conflicts'
        - $ref: '#/components/parameters/idempotencyKey'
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
                delta: {type: integer, minimum: -9223372036854775808, maximum: 9223372036854775807, description: What is added; it may be negative.}
            example: {delta: 1}
      responses:
        '200': {$ref: '#/components/responses/Counted'}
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

  /v1/buckets/{bucket}/batch:
    parameters:
      - $ref: '#/components/parameters/bucket'
    post:
      operationId: batch
      tags: [keys]
      x-access: [bucket]
      summary: Read and write many keys of a bucket.
      description: |
        At most 1000 operations, in a document of 8 MiB or eight times the largest
        value, whichever is more. It is **not atomic**: each operation is what
        the same request for its key alone would be, with its own outcome, and
        some may be done while others are not. They run beside each other, in no
        order: two puts of one key are concurrent. The answer is 200 whatever
        became of them; each result has the `status` that the single request
        would have had. An operation that is wrong is a 400 of its own, a
        document that cannot be read a 400 for all, with nothing done.

        The query parameters are those of single requests and hold for every
        operation: `w` and `pw` for writes, `r` and `pr` for reads. Contexts and
        idempotency keys are given with the operations. With increments among
        them `timeout` is 10s at most.

        What is read in one batch is bounded by about 16 MiB: gets beyond that
        are 413, `batch-answer-too-large`, and can be asked for in another one.
      parameters:
        - $ref: '#/components/parameters/writeConsistency'
        - $ref: '#/components/parameters/r'
        - $ref: '#/components/parameters/pr'
        - $ref: '#/components/parameters/w'
        - $ref: '#/components/parameters/pw'
        - $ref: '#/components/parameters/sloppy'
        - $ref: '#/components/parameters/timeout'
        - $ref: '#/components/parameters/trace'
        - $ref: '#/components/parameters/conflicts'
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
        '200': {$ref: '#/components/responses/BatchResults'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '413': {$ref: '#/components/responses/TooLarge'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/ring:
    get:
      operationId: getRing
      tags: [cluster]
      x-access: [user]
      summary: The placement of every partition.
      description: |
        All that a client needs to send a request to an owner of its key: the
        partition of a key is the top log2(`partitions`) bits of the XXH64 (seed
        0) of the bucket, a zero byte and the key. Where the bucket was dropped,
        its name is followed by `~` and its incarnation in base 36. Any node takes
        any request: who does not look that up loses a hop.
      parameters:
        - $ref: '#/components/parameters/ifNoneMatch'
      responses:
        '200': {$ref: '#/components/responses/Ring'}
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
        '200': {$ref: '#/components/responses/Ring'}
        '304': {$ref: '#/components/responses/RingNotModified'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/ring/{bucket}/{key}:
    parameters:
      - $ref: '#/components/parameters/bucket'
      - $ref: '#/components/parameters/key'
    get:
      operationId: getKeyRing
      tags: [cluster]
      x-access: [user]
      summary: Where a key is kept, whether it exists or not.
      responses:
        '200': {$ref: '#/components/responses/KeyRing'}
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
        '200': {$ref: '#/components/responses/KeyRing'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/cluster:
    get:
      operationId: getCluster
      tags: [cluster]
      x-access: [operate]
      summary: The members, as this node knows them.
      description: |
        A node that has not joined yet answers with an empty `cluster_id`. Every
        member is asked how it is and has a fraction of a second to answer.
      responses:
        '200': {$ref: '#/components/responses/Cluster'}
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
        '200': {$ref: '#/components/responses/Cluster'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/cluster/plan:
    get:
      operationId: planChange
      tags: [cluster]
      x-access: [operate]
      summary: What a change of the members would move, and what it does to safety.
      description: |
        Nothing is changed. All parameters together are one change; each may be
        repeated. Without any the answer is what earlier changes still have to
        move. A member goes by its name or ID, and one whose name has a colon by
        its ID where something follows. What cannot be done is a 409 that says
        why.
      parameters:
        - $ref: '#/components/parameters/planLeave'
        - $ref: '#/components/parameters/planRemove'
        - $ref: '#/components/parameters/planJoin'
        - $ref: '#/components/parameters/planReplace'
        - $ref: '#/components/parameters/planWeight'
        - $ref: '#/components/parameters/planZone'
      responses:
        '200': {$ref: '#/components/responses/Plan'}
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
        '200': {$ref: '#/components/responses/Plan'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/cluster/safe-to-stop:
    get:
      operationId: getSafety
      tags: [cluster]
      x-access: [operate]
      summary: Whether a member may be stopped without anybody missing it.
      parameters:
        - $ref: '#/components/parameters/stopNode'
      responses:
        '200': {$ref: '#/components/responses/Safety'}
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
      responses:
        '200': {$ref: '#/components/responses/Safety'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchNode'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/cluster/leave:
    post:
      operationId: leaveCluster
      tags: [cluster]
      x-access: [admin]
      summary: Have a member hand on all that it holds and go.
      description: |
        The answer comes when the member is known to leave; what it holds moves
        after that, and when all of it has the member is removed and its process
        ends. For one that leaves or is removed already nothing is done.
      requestBody:
        required: false
        content:
          application/json:
            schema:
              type: object
              additionalProperties: false
              properties:
                node: {type: string, minLength: 1, description: 'The name or ID of the member; by default the node that is asked, which a caller who may try again elsewhere should not rely on.'}
            example: {node: n3}
      responses:
        '202': {$ref: '#/components/responses/Changed'}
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
      summary: Take a dead member out of the cluster, for ever.
      description: |
        Its store never comes back. What it held is copied from the others to
        where it now belongs. It is refused where a partition would be left
        without a complete copy, unless `force` is set. For a member that is
        removed already nothing is done.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [node]
              additionalProperties: false
              properties:
                node: {type: string, minLength: 1, description: The name or ID of the member.}
                force: {type: boolean, default: false, description: Whether to remove it although data is lost with it.}
            example: {node: n4}
      responses:
        '202': {$ref: '#/components/responses/Changed'}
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
      summary: Take a dead member out and give its place to another.
      description: |
        What the dead member was to hold goes to the other, which must have
        joined; no other partition moves. It is refused as a removal is. Where
        it has been done already nothing is done.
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
                by: {type: string, minLength: 1, description: The name or ID of the member that takes its place.}
                force: {type: boolean, default: false, description: Whether to replace it although data is lost with it.}
            example: {node: n4, by: n6}
      responses:
        '202': {$ref: '#/components/responses/Changed'}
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
      summary: Serve keys again that may have lost writes.
      description: |
        Where a partition has lost two owners at once, its keys in linearizable
        buckets answer `in-doubt`. Where most owners, or the only one, have lost their
        write-ahead log, the keys of all buckets do. Keys that were damaged at all their
        replicas answer with an error too. After this they go on from what is left, which may
        be older; later writes get higher versions than all that were lost. If
        nothing is in doubt, nothing is done.
      responses:
        '200': {$ref: '#/components/responses/AcceptedLoss'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/explain/{bucket}/{key}:
    parameters:
      - $ref: '#/components/parameters/bucket'
      - $ref: '#/components/parameters/key'
    get:
      operationId: explainKey
      tags: [cluster]
      x-access: [list]
      summary: What every replica and fallback holds for a key, and whether they agree.
      description: |
        Every owner, pending, outgoing and fallback node of the key is asked.
        One that does not answer is part of the answer. Values are not shown.
      responses:
        '200': {$ref: '#/components/responses/Explanation'}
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
        '200': {$ref: '#/components/responses/Explanation'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '504': {$ref: '#/components/responses/Deadline'}

  /v1/node:
    get:
      operationId: getHost
      tags: [operations]
      x-access: [operate]
      summary: How this process was built and started, its settings, and its clock.
      responses:
        '200': {$ref: '#/components/responses/Host'}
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
        '200': {$ref: '#/components/responses/Host'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/node/peers:
    get:
      operationId: getReach
      tags: [operations]
      x-access: [operate]
      summary: How this node reaches every other member just now.
      description: |
        By a packet of failure detection (UDP), and by a request between nodes.
      responses:
        '200': {$ref: '#/components/responses/Reach'}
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
        '200': {$ref: '#/components/responses/Reach'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/node/pace:
    get:
      operationId: getPace
      tags: [operations]
      x-access: [operate]
      summary: The pace at which this node transfers partitions.
      responses:
        '200': {$ref: '#/components/responses/Pace'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headPace
      tags: [operations]
      x-access: [operate]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/Pace'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    put:
      operationId: putPace
      tags: [operations]
      x-access: [operate]
      summary: Have this node transfer partitions at another pace for a while, or hold them.
      description: |
        For the hours in which clients need all that a node has. It ends by
        itself, and with the process: then the setting
        (`transfer_bytes_per_second`) is in force again. What is held is whole
        again later; nothing is lost. Another PUT takes the place of the last.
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
                  description: 0 holds the transfers.
                  oneOf:
                    - {type: integer, const: 0}
                    - {type: integer, minimum: 65536, maximum: 68719476736}
                seconds: {type: integer, minimum: 1, maximum: 86400, default: 3600, description: How long that is in force.}
            example: {bytes_per_second: 0, seconds: 7200}
      responses:
        '200': {$ref: '#/components/responses/Pace'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    delete:
      operationId: resetPace
      tags: [operations]
      x-access: [operate]
      summary: Have this node transfer partitions at the pace of its setting again.
      description: Where it does so already nothing is done.
      responses:
        '200': {$ref: '#/components/responses/Pace'}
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
      summary: A profile of this process, for the pprof tool.
      description: |
        `profile` samples the CPU and is answered when that is over, for one caller
        at a time; the others show what is. The node may be set not to serve them
        (profiles_enabled): then it is a 503.
      parameters:
        - name: profile
          in: path
          required: true
          description: '`profile` (of the CPU), `heap`, `allocs`, `goroutine`, `mutex`, `block` or `threadcreate`.'
          schema: {type: string}
        - name: seconds
          in: query
          description: How long the CPU is sampled, for `profile`.
          schema: {type: integer, minimum: 1, maximum: 30, default: 10}
        - name: debug
          in: query
          description: '1 or 2: as text, in more or less detail. Not for `profile`.'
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
          description: '`profile` (of the CPU), `heap`, `allocs`, `goroutine`, `mutex`, `block` or `threadcreate`.'
          schema: {type: string}
        - name: seconds
          in: query
          description: How long the CPU is sampled, for `profile`.
          schema: {type: integer, minimum: 1, maximum: 30, default: 10}
        - name: debug
          in: query
          description: '1 or 2: as text, in more or less detail. Not for `profile`.'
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

  /v1/health:
    get:
      operationId: getHealth
      tags: [operations]
      x-access: [operate]
      summary: What is wrong with the cluster, since when, and what to do.
      description: |
        The node asks every member for its report, and judges. That takes
        milliseconds, and some seconds when a member has just fallen silent.
        The status is 200 whatever the judgement is: load balancers use /readyz.
      responses:
        '200': {$ref: '#/components/responses/Health'}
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
        '200': {$ref: '#/components/responses/Health'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/history:
    get:
      operationId: getHistory
      tags: [operations]
      x-access: [operate]
      summary: The client traffic of the last hour, of the cluster and of each node.
      description: |
        Every node keeps it in memory for all members, and one that starts takes
        it over from another.
      responses:
        '200': {$ref: '#/components/responses/History'}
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
        '200': {$ref: '#/components/responses/History'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/events:
    get:
      operationId: getEvents
      tags: [operations]
      x-access: [operate]
      summary: What has happened lately, newest first.
      description: |
        Every node keeps the latest 125 events of each kind in memory, and one that
        starts takes them over from another. It is no audit log: a node that is cut
        off misses events, and all are lost when all nodes are down at once.
      responses:
        '200': {$ref: '#/components/responses/Events'}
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
        '200': {$ref: '#/components/responses/Events'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/hints:
    get:
      operationId: getHints
      tags: [operations]
      x-access: [operate]
      summary: The writes that this node keeps for others.
      responses:
        '200': {$ref: '#/components/responses/Hints'}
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
        '200': {$ref: '#/components/responses/Hints'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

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
          schema: {type: string, enum: [get, head, put, delete, add, batch, list]}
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
      summary: The way of one request to the replicas, as far as it has come.
      description: |
        The request was caught after a PUT of this path, or came to this node
        with the name in `X-Starling-Trace`. A node keeps its last 32 traces.
        They contain no keys or values.
      responses:
        '200': {$ref: '#/components/responses/Trace'}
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
        '200': {$ref: '#/components/responses/Trace'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchTrace'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/hints/replay:
    post:
      operationId: replayHints
      tags: [operations]
      x-access: [operate]
      summary: Deliver now what this node keeps for others.
      description: |
        Hints are delivered unaided once their target is back; this asks for it
        at once. The answer does not wait for the delivery.
      parameters:
        - name: target
          in: query
          description: The name or ID of the node to deliver to; all of them by default.
          schema: {type: string}
          example: n3
      responses:
        '202': {$ref: '#/components/responses/Replay'}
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
      summary: When the replicas were last proven equal, and what stands in the way.
      description: |
        Owners of a partition compare it with each other all the time. Every
        member is asked for its proofs and has two seconds to answer.
        `converged` is true only if every member answered,
        every pair of owners of every partition holds, no hint waits for its
        target, and no partition is being filled. It says that the replicas
        were equal when they were last compared, not that no write is on its
        way.
      parameters:
        - $ref: '#/components/parameters/pairs'
        - $ref: '#/components/parameters/stale'
      responses:
        '200': {$ref: '#/components/responses/Convergence'}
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
        '200': {$ref: '#/components/responses/Convergence'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/repair:
    get:
      operationId: getRepair
      tags: [operations]
      x-access: [operate]
      summary: How far the last repair of every member is.
      responses:
        '200': {$ref: '#/components/responses/Repair'}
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
        '200': {$ref: '#/components/responses/Repair'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      operationId: startRepair
      tags: [operations]
      x-access: [operate]
      summary: Compare replicas now.
      description: |
        Replicas are compared and made equal unaided; this makes the pairs of
        owners that are meant due at once, without parameters all of them. The
        answer does not wait for the end. A node repairs one thing at a time;
        a member other than the one asked that is at an earlier repair goes on
        with that, and is listed with it.
      parameters:
        - name: partition
          in: query
          description: The number of the one partition that is meant.
          schema: {type: integer, minimum: 0, maximum: 65535}
        - name: bucket
          in: query
          description: The bucket that is meant. Its keys are in all partitions, so all are compared.
          schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,64}$'}
          example: carts
        - name: node
          in: query
          description: The name or ID of the member whose pairs are meant.
          schema: {type: string}
          example: n3
        - name: local
          in: query
          description: Whether only this node is to begin, not every member.
          schema: {type: string, enum: ['true', 'false'], default: 'false'}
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

  /v1/scrub:
    get:
      operationId: getScrub
      tags: [operations]
      x-access: [operate]
      summary: The progress or the result of every member's latest scrub.
      responses:
        '200': {$ref: '#/components/responses/Scrub'}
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
        '200': {$ref: '#/components/responses/Scrub'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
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
        '202': {$ref: '#/components/responses/Scrub'}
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
      summary: Who this node takes the caller for, and what it may do.
      responses:
        '200': {$ref: '#/components/responses/Session'}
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
        '200': {$ref: '#/components/responses/Session'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      operationId: signIn
      tags: [access]
      x-access: [user]
      summary: Exchange a password or a token for a session cookie.
      description: |
        The session lasts 12 hours at most, and ends with that password or token. Every
        node accepts it. A password or token opens 256 a week at most: it is meant for browsers.
      responses:
        '200': {$ref: '#/components/responses/Session'}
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
        '200': {$ref: '#/components/responses/Spread'}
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
        '200': {$ref: '#/components/responses/Users'}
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
        '200': {$ref: '#/components/responses/Users'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/users/{user}:
    parameters:
      - $ref: '#/components/parameters/user'
    put:
      operationId: createUser
      tags: [access]
      x-access: [admin]
      summary: Add a user without rights. One that exists stays as it is.
      responses:
        '200': {$ref: '#/components/responses/User'}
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
      summary: End a user with its grants, password, tokens, sessions and certificates.
      description: |
        None of them returns if the name is used again. The last admin cannot be removed.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/Spread'}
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
      - $ref: '#/components/parameters/user'
    put:
      operationId: setPassword
      tags: [access]
      x-access: [admin]
      summary: Set a password, and end the sessions of the old one.
      description: |
        Besides admins, users who authenticate with their password may change it.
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
        '200': {$ref: '#/components/responses/User'}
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
      summary: End a user's password and its sessions.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/User'}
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
      - $ref: '#/components/parameters/user'
    post:
      operationId: grant
      tags: [access]
      x-access: [admin]
      summary: Give a user rights, all of them or none.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Grants'}
            example: {grants: [{right: read, bucket: photos, prefix: 2026/}]}
      responses:
        '200': {$ref: '#/components/responses/User'}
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
      - $ref: '#/components/parameters/user'
    post:
      operationId: revoke
      tags: [access]
      x-access: [admin]
      summary: Take grants back, exactly as they were given.
      description: |
        A revocation wins against a grant that was made without knowing of it.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Grants'}
            example: {grants: [{right: read, bucket: photos, prefix: 2026/}]}
      responses:
        '200': {$ref: '#/components/responses/User'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchRecord'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
        '507': {$ref: '#/components/responses/DiskFull'}

  /v1/backups:
    parameters:
      - {$ref: '#/components/parameters/BackupTarget'}
    get:
      operationId: listBackups
      tags: [backups]
      x-access: [admin]
      summary: The backups in a target, as this node sees it.
      responses:
        '200': {$ref: '#/components/responses/Backups'}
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
      x-access: [admin]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/Backups'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/TargetRefused'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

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
      x-access: [admin]
      summary: A backup with its buckets.
      responses:
        '200': {$ref: '#/components/responses/Backup'}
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
      x-access: [admin]
      summary: The headers of a GET, without the body.
      responses:
        '200': {$ref: '#/components/responses/Backup'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '404': {$ref: '#/components/responses/NoSuchBackup'}
        '409': {$ref: '#/components/responses/TargetRefused'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /v1/backup-jobs:
    get:
      operationId: listBackupJobs
      tags: [backups]
      x-access: [admin]
      summary: The running and the latest jobs of all members.
      parameters:
        - {name: node, in: query, description: Ask only the member with this name., schema: {type: string}, example: n1}
      responses:
        '200': {$ref: '#/components/responses/BackupJobs'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    head:
      operationId: headBackupJobs
      tags: [backups]
      x-access: [admin]
      summary: The headers of a GET, without the body.
      parameters:
        - {name: node, in: query, description: Ask only the member with this name., schema: {type: string}, example: n1}
      responses:
        '200': {$ref: '#/components/responses/BackupJobs'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      operationId: startBackupJob
      tags: [backups]
      x-access: [admin]
      summary: Have this node take, verify, prune or restore a backup.
      description: |
        The answer does not wait for the job. A node runs four at a time. If it is
        running the same verify, prune or restore already, it answers with that one.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/BackupRequest'}
            example: {kind: create, target: /mnt/backups}
      responses:
        '200': {$ref: '#/components/responses/BackupJob'}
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
      x-access: [admin]
      summary: Tell a job to stop. What it has done stays.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/BackupJob'}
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
      summary: The tokens that are not revoked, without their secrets.
      responses:
        '200': {$ref: '#/components/responses/Tokens'}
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
        '200': {$ref: '#/components/responses/Tokens'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      operationId: createToken
      tags: [access]
      x-access: [admin]
      summary: Make a token with a user's rights. Only this answer shows it.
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
                seconds: {type: integer, minimum: 1, maximum: 315360000, default: 7776000, description: Its lifetime.}
                note: {type: string, maxLength: 128}
            example: {user: alice, seconds: 3600, note: nightly export}
      responses:
        '200': {$ref: '#/components/responses/Token'}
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
      summary: End a token and its sessions.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/Spread'}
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
      summary: The certificates that the cluster refuses.
      responses:
        '200': {$ref: '#/components/responses/Revocations'}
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
        '200': {$ref: '#/components/responses/Revocations'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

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
      summary: Refuse a client's or a node's certificate for good.
      parameters:
        - $ref: '#/components/parameters/confirm'
      responses:
        '200': {$ref: '#/components/responses/Spread'}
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
      summary: The keys that encrypt gossip, without their secrets.
      responses:
        '200': {$ref: '#/components/responses/Keyring'}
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
        '200': {$ref: '#/components/responses/Keyring'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '409': {$ref: '#/components/responses/Precondition'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}
    post:
      operationId: rotateKeyring
      tags: [access]
      x-access: [admin]
      summary: Replace the gossip key while the cluster serves.
      responses:
        '200': {$ref: '#/components/responses/Keyring'}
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
      summary: Whether the process makes progress.
      responses:
        '200': {$ref: '#/components/responses/Probe'}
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
        '200': {$ref: '#/components/responses/Probe'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /readyz:
    get:
      operationId: getReady
      tags: [operations]
      x-access: [anyone]
      security: []
      summary: Whether the node has joined and is not draining.
      description: |
        It does not depend on a quorum. A node that drains is not ready and
        serves all the same; its answers bear `Connection: close`. The setting
        `readiness` decides about a node that leaves, or has met no other member yet.
      responses:
        '200': {$ref: '#/components/responses/Probe'}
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
      responses:
        '200': {$ref: '#/components/responses/Probe'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

  /metrics:
    get:
      operationId: getMetrics
      tags: [operations]
      x-access: [operate]
      summary: Metrics for Prometheus.
      description: Native histograms are in the protobuf form only.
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
        '200': {$ref: '#/components/responses/Metrics'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '429': {$ref: '#/components/responses/TooManyTries'}
        '500': {$ref: '#/components/responses/Internal'}
        '503': {$ref: '#/components/responses/Unavailable'}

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
        '200': {$ref: '#/components/responses/Document'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '401': {$ref: '#/components/responses/Unauthenticated'}
        '403': {$ref: '#/components/responses/Forbidden'}
        '500': {$ref: '#/components/responses/Internal'}

components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: From `POST /v1/tokens`.}
    password: {type: http, scheme: basic}
    session: {type: apiKey, in: cookie, name: __Host-starling, description: From `POST /v1/session`.}
    certificate: {type: mutualTLS, description: Its common name is the user.}
  parameters:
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
      required: true
      description: A directory of the node, or `s3://BUCKET/PREFIX`, within its `backup_targets`.
      schema: {type: string}
      example: /mnt/backups
    user:
      name: user
      in: path
      required: true
      description: 1 to 64 of `A-Z a-z 0-9 . _ @ -`, beginning with a letter or digit.
      schema: {type: string}
      example: alice
    trace:
      name: X-Starling-Trace
      in: header
      description: Trace this request, and keep it at this node as `/v1/trace/{name}`.
      schema: {$ref: '#/components/schemas/TraceName'}
    bucket:
      name: bucket
      in: path
      required: true
      description: A namespace of keys. It needs no creation.
      schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,64}$'}
      example: carts
    key:
      name: key
      in: path
      required: true
      description: 1 to 1024 bytes after percent-decoding, any bytes, slashes included.
      schema: {type: string, minLength: 1, maxLength: 1024}
      example: user/42
    listPrefix:
      name: prefix
      in: query
      description: What the keys begin with, at most 1024 bytes after percent-decoding.
      schema: {type: string, maxLength: 1024}
      example: user/
    listAfter:
      name: after
      in: query
      description: |
        Only keys that are greater in byte order are listed: a key, or the `next`
        of a page; at most 1024 bytes after percent-decoding.
      schema: {type: string, maxLength: 1024}
      example: user/42
    listLimit:
      name: limit
      in: query
      description: |
        The most keys of a page, 1 to 1000; by default 100. For a stream, the most
        keys of all of it, 1 to 1000000000; by default all.
      schema: {type: integer, minimum: 1, maximum: 1000000000}
    listValues:
      name: values
      in: query
      description: Whether the values come with the keys. A page ends at about 4 MiB.
      schema: {type: string, enum: ['true', 'false'], default: 'false'}
    readConsistency:
      name: consistency
      in: query
      description: |
        How many replicas must answer: 1, 2, 3, a majority, or all of the
        key's owners.
      schema: {type: string, enum: [one, two, three, quorum, all], default: quorum}
    writeConsistency:
      name: consistency
      in: query
      description: |
        How many replicas must have the write on disk: 1, 2, 3, a majority, or
        all of the key's owners. `any` is content with one copy, wherever it is.
      schema: {type: string, enum: [one, two, three, quorum, all, any], default: quorum}
    r:
      name: r
      in: query
      description: Replicas that must answer, 1 to N. It wins over `consistency`.
      schema: {type: integer, minimum: 1, maximum: 7}
    pr:
      name: pr
      in: query
      description: The same as `r`, counting owners of the key only.
      schema: {type: integer, minimum: 1, maximum: 7}
    w:
      name: w
      in: query
      description: Replicas that must acknowledge, 1 to N. It wins over `consistency`.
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
        Whether other nodes may stand in for owners that are down. The default is
        the bucket's `sloppy` property, or true with `consistency=any`.
      schema: {type: string, enum: ['true', 'false']}
    timeout:
      name: timeout
      in: query
      description: |
        How long the request may take once it has been read, as a Go duration
        from 1ms to the node's bound (60s unless configured).
      schema: {$ref: '#/components/schemas/Duration'}
      example: 750ms
    addTimeout:
      name: timeout
      in: query
      description: |
        How long the request may take once it has been read, as a Go duration
        from 1ms to 10s, or to the node's bound where that is less.
      schema: {$ref: '#/components/schemas/Duration'}
      example: 750ms
    previous:
      name: previous
      in: query
      description: |
        Whether the values that lost are asked for, in place of the one that won:
        the last three at most, each for 10 minutes after the write that won over
        it. For buckets with `conflicts=lww`.
      schema: {type: string, enum: ['true', 'false'], default: 'false'}
    ttl:
      name: ttl
      in: query
      description: |
        How long the value is read before it expires, as a Go duration from 1ms
        to 87600h (ten years).
      schema: {$ref: '#/components/schemas/Duration'}
      example: 1h
    expiresAt:
      name: expires_at
      in: query
      description: |
        When the value expires, in place of `ttl`. To keep a value's expiry time when
        you update it, send the `Starling-Expires-At` header of the read. A time in
        the past is accepted, and the value is then absent at once.
      schema: {type: string, format: date-time}
      example: '2030-01-31T12:00:00Z'
    conflicts:
      name: conflicts
      in: query
      description: |
        What the caller takes the bucket's `conflicts` for. Where the bucket has
        another one the answer is 400, and nothing is done.
      schema: {type: string, enum: [siblings, lww, max, min, union, json-merge, counter, redis, linearizable]}
    sessionContext:
      name: X-Starling-Context
      in: header
      description: |
        A promise to ask for: nothing older than what this context has seen.
        If no replica that can be reached has it, the answer is 412.
      schema: {$ref: '#/components/schemas/Context'}
    writeContext:
      name: X-Starling-Context
      in: header
      description: |
        What the write replaces: a token of an earlier answer about this key, or
        `none` (or nothing) from a writer who has seen nothing, which replaces
        nothing. Without this header a write replaces what is there, seen or not. A
        DELETE with `none` is refused, for it would delete nothing; with an empty
        one it deletes what is there.
      schema: {type: string, pattern: '^[A-Za-z0-9_~-]*$'}
    ifNoneMatch:
      name: If-None-Match
      in: header
      description: Entity tags that the caller has, or `*`; compared weakly.
      schema: {type: string}
      example: '"9a1c5b7de0442f13"'
    ifMatch:
      name: If-Match
      in: header
      description: With `conflicts=linearizable`, up to 64 entity tags of which the key must have one, or `*` for any value.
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
        A name for this write, chosen by the caller. A repetition with the same
        key, value, context, `Content-Type`, metadata and ttl is the same write,
        whatever node takes it: it does not become a sibling of itself, does not
        come back after it was replaced, and an increment counts once (for how long
        is said there).
      schema: {type: string, pattern: '^[ -~]{1,255}$'}
    idempotencyAge:
      name: Idempotency-Age
      in: header
      description: |
        How many milliseconds ago the first request with this `Idempotency-Key` was
        sent, 0 for that one. A write without a context replaces nothing that is newer
        than its first request. Where this is not said, each request may be a
        repetition: it then asks all owners first and, while one of them does not
        answer, leaves values of the last minute as they are. Without an
        `Idempotency-Key` it is refused.
        A repeated delete deletes what was there before its first request, and leaves
        what came more than a second after it.
      schema: {type: integer, minimum: 0, maximum: 86400000}
    prefer:
      name: Prefer
      in: header
      description: '`return=representation` asks for a receipt (RFC 7240).'
      schema: {type: string}
      example: return=representation
    pairs:
      name: pairs
      in: query
      description: Whether the pairs are listed.
      schema: {type: string, enum: ['true', 'false'], default: 'true'}
    stale:
      name: stale
      in: query
      description: Whether only pairs that do not hold are listed.
      schema: {type: string, enum: ['true', 'false'], default: 'false'}
    planLeave:
      name: leave
      in: query
      description: A member that is to hand on what it holds and go.
      schema: {type: array, items: {type: string}}
      example: [n3]
    planRemove:
      name: remove
      in: query
      description: A dead member that is to be taken out.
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
        DEAD:NEW, a dead member and the name of what takes its place: a new
        member, or one that has joined.
      schema: {type: array, items: {type: string}}
      example: ['n4:n6']
    planWeight:
      name: weight
      in: query
      description: MEMBER:WEIGHT, the weight from 1 to 10000 that a member is to have.
      schema: {type: array, items: {type: string}}
      example: ['n1:200']
    planZone:
      name: zone
      in: query
      description: MEMBER:ZONE, the zone that a member is to be in; it may be empty.
      schema: {type: array, items: {type: string}}
      example: ['n1:eu']
    stopNode:
      name: node
      in: query
      description: The name or ID of the member; by default the node that is asked.
      schema: {type: string}
      example: n3

  headers:
    Context:
      description: What the caller has now seen of the key.
      required: true
      schema: {$ref: '#/components/schemas/Context'}
    Replicas:
      description: |
        Replicas that acknowledged the write or answered the read; those of
        them that other nodes stood in for, with hints; and how many had to.
      required: true
      schema: {type: string, pattern: '^acked=[0-9]+ hinted=[0-9]+ required=[0-9]+$'}
      example: acked=2 hinted=1 required=2
    Coordinator:
      description: The name of the node that coordinated the request.
      required: true
      schema: {type: string}
    ETag:
      description: A digest of the context and of the values shown.
      required: true
      schema: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
    ValueETag:
      description: A digest of the context and of the values shown; missing with `previous=true`.
      schema: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
    PutETag:
      description: A digest of the context and of the value; missing where the bucket's `conflicts` merge, as what was written may not be what is read.
      schema: {type: string, pattern: '^"([0-9a-f]{16}|[0-9]+)"$'}
    Version:
      description: With `conflicts=linearizable` every ETag is the value's version, a number that only grows. Missing if the key has no value.
      schema: {type: string, pattern: '^"[0-9]+"$'}
    Fence:
      description: |
        With `conflicts=linearizable`, the version since which the key has had these
        bytes without a break: the fencing number of a lease. It has up to 64 bits.
      schema: {type: string, pattern: '^[0-9]+$'}
    ValueModified:
      description: When the value, or the newest of what it was made of, was written; missing with `previous=true`.
      schema: {type: string}
    LastModified:
      description: When the value, or the newest sibling, was written.
      required: true
      schema: {type: string}
    ExpiresAt:
      description: When a value with a ttl expires (RFC 3339).
      schema: {type: string, format: date-time}
    CacheControl:
      description: Answers are checked again before they are used again, or not kept at all.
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
      description: The browser runs and shows the console's own files alone.
      required: true
      schema: {type: string}
    NoReferrer:
      required: true
      schema: {type: string, const: no-referrer}
    FileETag:
      description: A digest of the file.
      required: true
      schema: {type: string, pattern: '^"([0-9a-f]{16}|[0-9]+)"$'}
    Vary:
      required: true
      schema: {type: string, const: Accept}
    RetryAfter:
      description: Seconds after which it may be worth while to try again.
      required: true
      schema: {type: integer, minimum: 1}
    PreferenceApplied:
      required: true
      schema: {type: string, const: return=representation}

  responses:
    Keys:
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
        The value, with the `Content-Type` and `X-Starling-Meta-*` that were
        stored with it. With `previous=true` a document with the values that lost.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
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
            previous:
              summary: What lost.
              value:
                context: AQMAAQIDBAUGBwgFCQoLDA0ODxAHAA
                previous:
                  - {dot: '08090a0b0c0d0e0f:7', content_type: text/plain, modified: '2026-11-02T10:00:00.125Z', encoding: utf-8, value: blue}
    Siblings:
      description: |
        Several values. A write with this context resolves them. As
        `multipart/mixed` each part has the headers `Content-Type`,
        `Last-Modified`, `X-Starling-Dot`, `X-Starling-Meta-*` and
        `Starling-Expires-At` of its sibling.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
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
      description: The caller has what there is.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/ETag'}
        Last-Modified: {$ref: '#/components/headers/LastModified'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        Vary:
          schema: {type: string, const: Accept}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
    Written:
      description: The value is on disk at the required replicas.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/PutETag'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    Receipt:
      description: The value is on disk at the required replicas.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        ETag: {$ref: '#/components/headers/PutETag'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        Preference-Applied: {$ref: '#/components/headers/PreferenceApplied'}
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
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Count'}
          example: {bucket: visits, key: home, value: 42, dot: '000102030405060f:5', acked: 2, hinted: 0, required: 2, coordinator: n1}
    BatchResults:
      description: What became of each operation, in their order.
      headers:
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BatchResults'}
    Deleted:
      description: What the caller had seen is deleted at the required replicas.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    Ring:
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
      description: The placement is the one that the caller has.
      headers:
        ETag: {$ref: '#/components/headers/ETag'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    KeyRing:
      description: Where the key is kept.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/KeyRing'}
          example: {partition: 417, owners: [n1, n3, n4], pending: [], fallbacks: [n2, n5]}
    Cluster:
      description: The members.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Cluster'}
    Plan:
      description: What the change would move.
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
            warnings: []
    Safety:
      description: Whether the member may be stopped, and why not.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Safety'}
          example:
            node: n3
            safe: false
            findings: []
            reasons:
              - {kind: quorum, partitions: 12, detail: '12 partitions would have fewer than 2 of their 3 owners: n4 is down.'}
    Changed:
      description: |
        The change is made and on its way to all members; /v1/cluster shows how
        far the data is. The plan is what had to move when it was made; where it
        had been made before, what is still to move.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Changed'}
    Explanation:
      description: What every node that has to do with the key holds.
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
            verdict: 2 of 3 owners hold the same version; n4 did not answer; n2 holds a hint for n4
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
    Hints:
      description: The hints that the node keeps, by the node that they are for.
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
    Host:
      description: This process.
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
            go: go1.26.0
            os: linux
            arch: amd64
            cpus: 8
            started: '2026-03-01T12:00:00.000Z'
            now: '2026-03-02T08:30:00.125Z'
            settings:
              - {name: durability, value: sync, source: default}
              - {name: zone, value: rack-1, source: env STARLING_ZONE}
    Reach:
      description: The ways to the other members.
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
    Pace:
      description: The pace in force.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Pace'}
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
    Replay:
      description: The delivery has begun.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Replay'}
          example: {pending: 120}
    Convergence:
      description: What is proven of every pair of owners.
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
    Repair:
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
      description: The pairs are due. The members that could be asked, as they begin.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Repair'}
    Scrub:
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
    Health:
      description: What is wrong with the cluster, since when, and what to do.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Health'}
    History:
      description: The client traffic of the last hour, of the cluster and of each node.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/History'}
    Events:
      description: What has happened lately, newest first.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Events'}
    Probe:
      description: All is well.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Probe'}
          example: {status: ok, node: n1, version: 0.1.0}
    Metrics:
      description: All metrics of the node, as text or, if `Accept` asks for it, OpenMetrics or protobuf.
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
        text/javascript: {}
        image/svg+xml: {}
    ConsoleUnchanged:
      description: The file is the one that If-None-Match names.
      headers:
        Content-Security-Policy: {$ref: '#/components/headers/ConsolePolicy'}
        Referrer-Policy: {$ref: '#/components/headers/NoReferrer'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        ETag: {$ref: '#/components/headers/FileETag'}

    BadRequest:
      description: |
        The request is wrong: `bad-bucket`, `bad-key`, `bad-parameter`,
        `bad-header`, `bad-context`, `bad-body` or `invalid-request`. Nothing
        happened.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/bad-parameter
            title: A query parameter is not valid
            status: 400
            detail: 'w="9": a whole number from 1 to 3, the replicas of a key.'
            retryable: false
            parameter: w
    KeyNotFound:
      description: |
        `key-not-found`: the key has no value. The context still says what a
        later write replaces: a key that was deleted has one that covers the
        delete.
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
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
      description: '`no-such-node`: no member has this name or ID, nor, where hints are asked for, is one kept for it.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchTrace:
      description: '`no-such-resource`: the name is unknown here, no request came in time, or newer traces took its place.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Trace:
      description: The spans so far.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Trace'}
          example: {state: waiting, spans: []}
    Backups:
      description: |
        The backups, oldest first and without their buckets.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Backups'}
    Backup:
      description: |
        The backup.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Backup'}
    BackupJobs:
      description: |
        The jobs, oldest first. A node forgets them when it restarts.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BackupJobs'}
    BackupJob:
      description: |
        The job, as it is now.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/BackupJob'}
    NoSuchBackup:
      description: |
        `backup-not-found`: there is no such backup, bucket in it, or job.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TargetRefused:
      description: |
        `target-not-allowed`: it is not within `backup_targets`. `target-unusable`:
        the storage, the credentials or the key do not work. `feature-off`: some
        members run a release without backups.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    RepairRunning:
      description: '`repair-running`: the repair that was asked of this node before has not ended.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Precondition:
      description: |
        `precondition`: the state of the cluster forbids the change; `detail`
        says why. A removal that would cost data names the partitions. Nothing
        has changed.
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
            detail: 'n4 has the last copies. 2 partitions would be left without a complete copy. With "force": true it is done all the same, and what other copies lack is gone for good. Nothing changed.'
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
              next: {type: string, description: 'The `after` of the next page; missing on the last. A page counts up to 10,000 buckets.'}
    Bucket:
      description: A bucket.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Bucket'}
          example:
            name: sessions
            declared: true
            incarnation: 1
            properties: {conflicts: lww, consistency: one, r: null, w: null, sloppy: true, ttl: 24h, max_siblings: null, max_value_bytes: null}
    BucketDropped:
      description: The bucket is empty. Some members have not confirmed it.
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
    AcceptedLoss:
      description: Nothing is in doubt any more.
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
              partitions: {type: integer, minimum: 0, description: How many were in doubt.}
              pending: {$ref: '#/components/schemas/PendingMembers'}
    BucketGone:
      description: The bucket is empty, and every member has confirmed it.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
    ConflictsDiffer:
      description: |
        `conflicts-differ`: what was written under the bucket's present `conflicts`
        cannot be read under the new one. `feature-off`: some members run a release
        without such buckets. Nothing has changed.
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
        `forbidden`: the caller's grants do not cover this, whether or not the key exists.
        `tls-required`: the request came over plain HTTP. `cross-origin`: a browser sent it
        for a page of another origin. Nothing has changed.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TooManyTries:
      description: |
        `too-many-tries`: too many credentials from this address, or passwords for this
        user, were wrong lately.
      headers:
        Retry-After: {required: true, schema: {type: integer}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    NoSuchRecord:
      description: |
        `no-such-resource`: this node knows no such user, grant or token.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Session:
      description: |
        The caller.
      headers:
        Set-Cookie: {description: After signing in or out., schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Session'}
    Spread:
      description: |
        It is in force at all members but those pending.
      headers:
        Set-Cookie: {description: After signing in or out., schema: {type: string}}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Spread'}
    User:
      description: |
        The user as it is now.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/User'}
    Users:
      description: |
        The users, by name.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Users'}
    Token:
      description: |
        The new token.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Token'}
    Tokens:
      description: |
        The tokens, oldest first. Expired ones stay for a week.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Tokens'}
    Revocations:
      description: |
        The revoked certificates.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Revocations'}
    Keyring:
      description: |
        The gossip keys, the primary first.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/json:
          schema: {$ref: '#/components/schemas/Keyring'}
    NotAcceptable:
      description: '`not-acceptable`: there are siblings, and `Accept` allows neither of their forms.'
      headers:
        X-Starling-Context: {$ref: '#/components/headers/Context'}
        X-Starling-Replicas: {$ref: '#/components/headers/Replicas'}
        X-Starling-Coordinator: {$ref: '#/components/headers/Coordinator'}
        Vary: {$ref: '#/components/headers/Vary'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
        Content-Security-Policy: {$ref: '#/components/headers/Sandbox'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    KeysNotAcceptable:
      description: '`not-acceptable`: keys come as JSON or as lines of it, and `Accept` allows neither.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Conflict:
      description: |
        `too-many-siblings` or `siblings-too-large`: the key cannot take another
        concurrent value. `stamp-in-future`: with `conflicts=lww`, the key has a
        value that was stamped more than 24 hours ahead of the coordinator's
        clock. Read the key and write with the context of the answer. Nothing was
        written.

        `outcome-forgotten`: with `conflicts=linearizable`, an earlier try may have been
        applied, but more than 64 writes ago. This try changed nothing.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Unfit:
      description: |
        `value-does-not-fit`: the bucket's `conflicts` cannot merge the value, for
        which `detail` says why; or a counter was put, or an increment given to a
        bucket of others. `counter-out-of-range`: the counter would leave the
        64-bit integers. Nothing was written.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/value-does-not-fit
            title: The value does not fit the bucket's mode
            status: 422
            detail: 'The bucket has conflicts=max: mode max takes a JSON number. Nothing was written.'
            retryable: false
    LengthRequired:
      description: '`length-required`: an HTTP/1.0 request without a Content-Length. Nothing was written.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    ConditionFailed:
      description: |
        `context-not-visible`: no replica that was reached has what the context of a
        read saw. `condition-failed`: the key of a linearizable bucket is not as the
        request demands, and no try with this `Idempotency-Key` was applied.
      headers:
        ETag: {$ref: '#/components/headers/Version'}
        Starling-Fence: {$ref: '#/components/headers/Fence'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    TooLarge:
      description: '`value-too-large`: the value, or the document of a batch. Nothing was written.'
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Internal:
      description: |
        `internal` or `replica-corrupt`: the node failed, and its log says why.
        For a write `maybe_applied` says what is known.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    Unavailable:
      description: |
        The node or too many replicas cannot serve now: `quorum-not-reached`,
        `hints-full`, `overloaded`, `not-ready`, `ring-changing`, `unreachable`,
        `outcome-unknown`, `canceled`, `not-live`, `bucket-dropping`,
        `counter-busy`, `contended`, `in-doubt`.
        `maybe_applied` says whether a write may have happened all
        the same.

        `counter-busy`: nodes went away while they counted increments that then
        came again. The counter remembers these until all nodes are up or removed,
        8192 at most.

        `overloaded` comes before the body is read where its length is known,
        when as many requests are being served, or as many bytes of values are
        held, as the node is configured for. Where a body of more than 4 KiB or
        of unknown length was announced the connection is closed. Where there are
        as many connections as there may be, the one that has been idle for
        longest is closed for a new one. If none is idle, a request for keys over
        the new one gets this answer; any other is served. Then it is closed.
      headers:
        Retry-After: {$ref: '#/components/headers/RetryAfter'}
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
          example:
            type: /problems/quorum-not-reached
            title: Too few replicas answered
            status: 503
            detail: '1 of 2 required replicas acknowledged the write. n3: peer unreachable. n4: peer unreachable. The write may have been applied at some replicas, and then it will reach the others: read the key, or repeat the write with the same Idempotency-Key.'
            retryable: true
            maybe_applied: true
            required: 2
            received: 1
            replicas:
              - {node: n3, error: peer unreachable}
              - {node: n4, error: peer unreachable}
    Deadline:
      description: |
        `deadline-exceeded`. `maybe_applied` says whether a write may have
        happened all the same. The answer comes within 100 ms of the deadline,
        also when the node is stuck; it then closes the connection.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}
    DiskFull:
      description: |
        `disk-full`: the disks of too many owners are full. Deletes are taken for
        longer than values, and make room. `maybe_applied` says whether the write
        may have happened all the same.
      headers:
        Cache-Control: {$ref: '#/components/headers/CacheControl'}
        X-Content-Type-Options: {$ref: '#/components/headers/NoSniff'}
      content:
        application/problem+json:
          schema: {$ref: '#/components/schemas/Problem'}

  schemas:
    PendingMembers:
      type: array
      description: The members that have not confirmed a change. Each learns of it within seconds of reaching another.
      items: {type: string}
    Spread:
      type: object
      additionalProperties: false
      properties:
        pending: {$ref: '#/components/schemas/PendingMembers'}
    Grant:
      type: object
      required: [right]
      additionalProperties: false
      properties:
        right: {type: string, enum: [read, write, delete, list, operate, admin]}
        bucket: {type: string, description: 'A name, or the beginning of names followed by `*`. Not with operate and admin.'}
        prefix: {type: string, maxLength: 256, description: Limits the right to the keys that begin with it.}
    Grants:
      type: object
      required: [grants]
      additionalProperties: false
      properties:
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
    User:
      type: object
      required: [name, has_password, grants]
      additionalProperties: false
      properties:
        name: {type: string}
        has_password: {type: boolean}
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
        pending: {$ref: '#/components/schemas/PendingMembers'}
    Users:
      type: object
      required: [users]
      additionalProperties: false
      properties:
        users: {type: array, items: {$ref: '#/components/schemas/User'}}
    Token:
      type: object
      required: [id, user, created, expires]
      additionalProperties: false
      properties:
        id: {type: string}
        user: {type: string}
        note: {type: string}
        created: {type: string, format: date-time}
        expires: {type: string, format: date-time}
        token: {type: string, description: Only in the answer that creates it.}
        pending: {$ref: '#/components/schemas/PendingMembers'}
    Backups:
      type: object
      required: [backups]
      additionalProperties: false
      properties:
        backups: {type: array, items: {$ref: '#/components/schemas/Backup'}}
    Backup:
      type: object
      required: [id, state, cluster, node, scheduled, missed_at_once, keys, stored_bytes, new_bytes]
      additionalProperties: false
      properties:
        id: {type: string}
        state: {type: string, enum: [complete, unfinished, unreadable]}
        error: {type: string, description: 'Why its run ended early, or why it cannot be read.'}
        cluster: {type: string}
        node: {type: string, description: The member that took it.}
        scheduled: {type: boolean}
        began: {type: string, format: date-time}
        updated: {type: string, format: date-time, description: 'When it was finished, or last heard of.'}
        only: {type: array, items: {type: string}, description: The buckets that were asked for; missing for the whole cluster.}
        key_id: {type: string, description: Identifies the key that it is encrypted with.}
        missed: {type: array, items: {type: string}, description: The members that it had to do without.}
        missed_at_once: {type: integer, description: It has every earlier write that more nodes than this held.}
        keys: {type: integer, description: Without deleted ones.}
        stored_bytes: {type: integer, description: The size of all its parts.}
        new_bytes: {type: integer, description: That of the parts which it did not inherit.}
        buckets:
          type: array
          items:
            type: object
            required: [name, conflicts, keys, bytes]
            additionalProperties: false
            properties:
              name: {type: string}
              conflicts: {type: string}
              keys: {type: integer}
              bytes: {type: integer, description: Before compression.}
    BackupRequest:
      type: object
      required: [kind, target]
      additionalProperties: false
      properties:
        kind: {type: string, enum: [create, verify, prune, restore]}
        target: {type: string}
        backup: {type: string, description: 'The ID of the one to restore (default: the latest), verify (default: all) or prune. For create, an interrupted one that must be in the target.'}
        at: {type: string, format: date-time, description: Restore the latest backup that was finished by then.}
        buckets: {type: array, items: {type: string}, description: Those to back up or restore. `NAME=NEW` restores one under another name.}
        full: {type: boolean, description: Create a backup that inherits nothing.}
        undelete: {type: boolean, description: Also restore keys that were deleted.}
        overwrite: {type: boolean, description: Also restore keys that have other values.}
        rewind: {type: boolean, description: 'Both, and delete the keys that the backup does not have.'}
        keep: {type: integer, minimum: 0, maximum: 2147483647, description: Prune all but so many of the latest.}
        keep_seconds: {type: integer, minimum: 0, maximum: 2147483647, description: Prune none that is younger.}
        dry_run: {type: boolean, description: Report what a restore or prune would do.}
    BackupJobs:
      type: object
      required: [jobs]
      additionalProperties: false
      properties:
        jobs: {type: array, items: {$ref: '#/components/schemas/BackupJob'}}
        unreachable: {type: array, items: {type: string}, description: The members that did not answer.}
    BackupJob:
      type: object
      required: [id, node, request, state, done, total, keys, read_bytes, fetched_bytes, sent_bytes]
      additionalProperties: false
      properties:
        id: {type: string}
        node: {type: string}
        request: {$ref: '#/components/schemas/BackupRequest'}
        state: {type: string, enum: [running, done, failed, canceled, interrupted]}
        error: {type: string, description: 'Why it failed or, while it runs, what it is waiting for.'}
        backup: {type: string, description: The ID of the one that it creates or restores.}
        done: {type: integer, description: Steps.}
        total: {type: integer}
        keys: {type: integer, description: 'Objects that it has stored, verified or restored.'}
        read_bytes: {type: integer, description: From the stores of the members.}
        fetched_bytes: {type: integer, description: From the target.}
        sent_bytes: {type: integer, description: To the target.}
        equal: {type: integer, description: Keys that were as in the backup already.}
        kept: {type: integer, description: Keys that kept another value.}
        left_deleted: {type: integer, description: Keys that stayed deleted.}
        deleted: {type: integer, description: Keys that a rewind deleted.}
        pruned: {type: array, items: {type: string}, description: The IDs of the backups that it removed.}
        freed_bytes: {type: integer}
        notes: {type: array, maxItems: 100, items: {type: string}, description: 'Sentences for the operator, such as which files are damaged.'}
    Tokens:
      type: object
      required: [tokens]
      additionalProperties: false
      properties:
        tokens: {type: array, items: {$ref: '#/components/schemas/Token'}}
    Session:
      type: object
      required: [security, grants, age_seconds]
      additionalProperties: false
      properties:
        security: {type: string, enum: ['off', accept, prefer, require]}
        user: {type: string, description: Missing for a caller without credentials.}
        method: {type: string, enum: [token, password, certificate, session]}
        grants: {type: array, items: {$ref: '#/components/schemas/Grant'}}
        expires: {type: string, format: date-time}
        age_seconds: {type: integer, description: How long ago the node last compared users and revocations with a majority of the members.}
    Revocation:
      type: object
      required: [fingerprint, revoked]
      additionalProperties: false
      properties:
        fingerprint: {type: string}
        revoked: {type: string, format: date-time}
    Revocations:
      type: object
      required: [revocations]
      additionalProperties: false
      properties:
        revocations: {type: array, items: {$ref: '#/components/schemas/Revocation'}}
    GossipKey:
      type: object
      required: [id, created, primary]
      additionalProperties: false
      properties:
        id: {type: string}
        created: {type: string, format: date-time}
        primary: {type: boolean}
    Keyring:
      type: object
      required: [keys]
      additionalProperties: false
      properties:
        keys: {type: array, items: {$ref: '#/components/schemas/GossipKey'}}
        pending: {$ref: '#/components/schemas/PendingMembers'}
    Bucket:
      type: object
      required: [name, declared, incarnation, properties]
      additionalProperties: false
      properties:
        name: {type: string}
        declared: {type: boolean, description: 'Whether somebody gave it properties; if not they are the defaults.'}
        incarnation: {type: integer, minimum: 0, description: 'Raised by each drop of the bucket; 0 where none is remembered.'}
        properties: {$ref: '#/components/schemas/BucketProperties'}
        pending:
          type: array
          description: The names of the members that have not confirmed the change; missing where there are none.
          items: {type: string}
        usage:
          type: object
          description: What the bucket holds, if it was counted. Replicas count once, deleted and expired keys not at all.
          required: [keys, bytes, estimated]
          additionalProperties: false
          properties:
            keys: {type: integer, minimum: 0}
            bytes: {type: integer, minimum: 0, description: 'Of the keys and their values, siblings included, before compression.'}
            estimated: {type: boolean, description: Whether the numbers were extrapolated from some partitions.}
    BucketProperties:
      type: object
      description: What a bucket differs in. Null is the default.
      additionalProperties: false
      properties:
        conflicts:
          type: [string, 'null']
          enum: [siblings, lww, max, min, union, json-merge, counter, redis, linearizable, null]
          default: siblings
          description: |
            What becomes of concurrent writes of one key: all are kept for a
            reader to resolve, the newest is shown, or they are merged.
        consistency:
          type: [string, 'null']
          enum: [one, two, three, quorum, all, null]
          default: quorum
          description: The consistency of requests that name none.
        r: {type: [integer, 'null'], minimum: 1, maximum: 7, description: 'Replicas that must answer a read that names neither `consistency` nor `r`, up to N; it wins over `consistency` here.'}
        w: {type: [integer, 'null'], minimum: 1, maximum: 7, description: 'The same for the acknowledgements of a write.'}
        sloppy:
          type: [boolean, 'null']
          description: |
            Whether other nodes may stand in for owners that are down, for requests
            without a `sloppy` parameter and for all Redis commands. The default is
            false with `conflicts` `redis` or `linearizable`, and true otherwise.
            Responses contain the value that is in force.
        ttl: {type: [string, 'null'], description: 'How long a value is kept that is put without a time of its own, 1s to 87600h; null: for ever.', example: 24h}
        max_siblings: {type: [integer, 'null'], minimum: 1, maximum: 10000, description: The most siblings that a put may bring a key to; the node's own bound counts where it is less.}
        max_value_bytes: {type: [integer, 'null'], minimum: 1, maximum: 1073741824, description: The most bytes of a value; the node's own bound counts where it is less.}
    Context:
      type: string
      description: Opaque; letters, digits and `-`, `_`, `~`.
      pattern: '^[A-Za-z0-9_~-]+$'
    Duration:
      type: string
      description: A Go duration, such as 750ms or 1h30m.
      pattern: '^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))*$'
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
      type: object
      required: [bucket, keys, complete]
      additionalProperties: false
      properties:
        bucket: {type: string}
        keys:
          type: array
          maxItems: 1000
          items: {$ref: '#/components/schemas/ListedKey'}
        next: {type: string, description: 'Give it to `after` for the page that follows.'}
        next_base64: {type: string, description: 'The same in base64, where it is not UTF-8.'}
        complete: {type: boolean, description: 'There are no more keys, and no `next`.'}
    ListedKey:
      type: object
      additionalProperties: false
      description: |
        A key and, where values were asked for, what a read of it would tell: the
        value, or the siblings where there are several.
      properties:
        key: {type: string}
        key_base64: {type: string, description: 'The key in base64, where it is not UTF-8.'}
        context: {$ref: '#/components/schemas/Context'}
        dot: {$ref: '#/components/schemas/Dot'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time}
        meta:
          type: object
          description: The `X-Starling-Meta-*` headers, by lower-case name without the prefix.
          additionalProperties: {type: string}
        encoding: {type: string, enum: [utf-8, base64]}
        value: {type: string}
        siblings:
          type: array
          minItems: 2
          items: {$ref: '#/components/schemas/Sibling'}
    Siblings:
      type: object
      required: [context, siblings]
      additionalProperties: false
      properties:
        context: {$ref: '#/components/schemas/Context'}
        siblings:
          type: array
          minItems: 2
          items: {$ref: '#/components/schemas/Sibling'}
    Sibling:
      type: object
      required: [dot, content_type, modified, encoding, value]
      additionalProperties: false
      properties:
        dot: {$ref: '#/components/schemas/Dot'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time}
        meta:
          type: object
          description: The `X-Starling-Meta-*` headers, by lower-case name without the prefix.
          additionalProperties: {type: string}
        encoding: {type: string, enum: [utf-8, base64]}
        value: {type: string}
    Count:
      type: object
      required: [bucket, key, value, dot, acked, hinted, required, coordinator]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: 'The key; in base64 where it is not UTF-8.'}
        key_encoding: {type: string, const: base64}
        value:
          type: integer
          description: |
            What the counter is at the replica that took the increment; others may
            have come elsewhere that are not in it yet. Up to 64 bits, which is
            more than a double holds exactly.
        dot: {$ref: '#/components/schemas/Dot'}
        acked: {type: integer, minimum: 0}
        hinted: {type: integer, minimum: 0}
        required: {type: integer, minimum: 0}
        coordinator: {type: string}
    Receipt:
      type: object
      required: [bucket, key, dot, context, modified, acked, hinted, required, coordinator, replicas]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: 'The key; in base64 where it is not UTF-8.'}
        key_encoding: {type: string, const: base64}
        dot: {$ref: '#/components/schemas/Dot'}
        context: {$ref: '#/components/schemas/Context'}
        modified: {type: string, format: date-time}
        acked: {type: integer, minimum: 0}
        hinted: {type: integer, minimum: 0}
        required: {type: integer, minimum: 0}
        coordinator: {type: string}
        replicas:
          type: array
          items:
            type: object
            required: [node, outcome]
            additionalProperties: false
            properties:
              node: {type: string}
              outcome:
                type: string
                description: '`unknown` also stands for an answer that had not come when the quorum was complete.'
                enum: [acked, hinted, failed, unknown]
              holder: {type: string, description: The node that keeps a hinted write for this one.}
    Ring:
      type: object
      required: [partitions, replicas, hash, map_hash, members, owners, pending]
      additionalProperties: false
      properties:
        partitions: {type: integer, minimum: 1, maximum: 65536}
        replicas: {type: integer, minimum: 1, maximum: 7}
        hash: {type: string, const: xxh64}
        map_hash: {$ref: '#/components/schemas/Hash'}
        members:
          type: array
          items: {$ref: '#/components/schemas/RingMember'}
        owners:
          type: array
          description: For each partition the indices of its owners in `members`.
          items: {type: array, items: {type: integer, minimum: 0}}
        pending:
          type: array
          description: For each partition the members that are still being filled with it.
          items: {type: array, items: {type: integer, minimum: 0}}
    RingMember:
      type: object
      required: [name, id, http, zone, weight, state, alive, owns]
      additionalProperties: false
      properties:
        name: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        http: {type: string, description: 'host:port.'}
        zone: {type: string}
        weight: {type: integer}
        state: {$ref: '#/components/schemas/State'}
        alive: {type: boolean}
        owns: {type: integer, minimum: 0, description: Partitions owned.}
    State:
      type: string
      enum: [joining, active, leaving, removed]
    KeyRing:
      type: object
      required: [partition, owners, pending, fallbacks]
      additionalProperties: false
      properties:
        partition: {type: integer, minimum: 0}
        owners: {type: array, items: {type: string}}
        pending: {type: array, items: {type: string}}
        fallbacks: {type: array, items: {type: string}}
    Cluster:
      type: object
      required: [cluster_id, map_hash, partitions, replicas, node, members]
      additionalProperties: false
      properties:
        cluster_id: {type: string, pattern: '^([0-9a-f]{32})?$'}
        map_hash: {$ref: '#/components/schemas/Hash'}
        partitions: {type: integer, minimum: 0}
        replicas: {type: integer, minimum: 0}
        node: {type: string, description: The node that answers.}
        waits_for: {type: string, description: 'Why the node that answers has no cluster yet, and what to do; missing where it has one.'}
        members:
          type: array
          items: {$ref: '#/components/schemas/ClusterMember'}
        features:
          type: array
          description: What the node that answers can do, and earlier releases cannot.
          items:
            type: object
            required: [name, permanent, required]
            additionalProperties: false
            properties:
              name: {type: string}
              permanent: {type: boolean, description: Whether its first use makes it required.}
              required: {type: boolean, description: Whether releases without it can no longer run in this cluster.}
              lacking: {type: array, items: {type: string}, description: The members that must be upgraded before it can be used; missing if it is on.}
    ClusterMember:
      type: object
      required: [name, id, state, alive, http, rpc, gossip, zone, weight, boot, version, settled, pending, answered, hints]
      additionalProperties: false
      properties:
        name: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        state: {$ref: '#/components/schemas/State'}
        alive: {type: boolean, description: The opinion of this node's failure detector.}
        http: {type: string}
        rpc: {type: string}
        gossip: {type: string}
        zone: {type: string}
        weight: {type: integer}
        boot: {type: integer, minimum: 0, description: How often the member was started.}
        version:
          type: string
          description: The version of the member's record, its boot and a count of changes. The versions of all records are the version of the map.
          pattern: '^[0-9]+\.[0-9]+$'
        settled: {type: integer, minimum: 0, description: Partitions that the member owns.}
        pending: {type: integer, minimum: 0, description: Partitions that the member is still being filled with.}
        answered: {type: boolean, description: 'Whether the member said how it is, just now. Where it did not, `hints` is 0, and `hint_bytes`, `draining`, `transfer` and `leaving` are missing.'}
        hints: {type: integer, minimum: 0, description: Writes that the member holds for others.}
        hint_bytes: {type: integer, minimum: 0, description: What these take on its disk.}
        draining: {type: boolean, description: Whether the member is about to stop.}
        transfer:
          type: object
          description: How far the member is with what it is being filled with; missing where that is nothing.
          required: [pending, bytes_done, bytes_total]
          additionalProperties: false
          properties:
            pending: {type: integer, minimum: 1, description: 'Partitions that are not complete, by the member''s own account.'}
            bytes_done: {type: integer, minimum: 0, description: Bytes received since the filling began.}
            bytes_total: {type: integer, minimum: 0, description: 'Bytes expected in all, an estimate; 0 where there is none yet.'}
        leaving: {type: string, minLength: 1, description: 'What a member that leaves waits for, for a person. Not to be parsed.'}
        usable:
          type: boolean
          description: |
            Whether this node sends requests to the member. It and those after
            it are what this node has seen of the other; they are missing for
            the node itself.
        breaker: {type: string, enum: [closed, half_open, open]}
        in_flight: {type: integer, minimum: 0, description: Calls under way to the member.}
        read_p95_ms: {type: number, minimum: 0, description: Recent latency of reads; 0 where it is not known.}
        write_p95_ms: {type: number, minimum: 0, description: Recent latency of writes; 0 where it is not known.}
    Plan:
      type: object
      required: [nodes, partitions, replicas, bytes, seconds, busy_seconds, survives_before, survives_after, lost_partitions, at_risk_partitions, unreachable_partitions, warnings]
      additionalProperties: false
      properties:
        nodes:
          type: array
          description: 'The members that are or will be there, by name.'
          items:
            type: object
            required: [node, state, down, partitions_before, partitions_after, in, out, bytes_in, bytes_out, bytes_sent]
            additionalProperties: false
            properties:
              node: {type: string}
              id: {$ref: '#/components/schemas/NodeID', description: Missing for a node that is no member yet.}
              state: {$ref: '#/components/schemas/State', description: After the change.}
              down: {type: boolean, description: Whether the member does not answer now.}
              partitions_before: {type: integer, minimum: 0, description: Partitions that it is to own now.}
              partitions_after: {type: integer, minimum: 0, description: Those that it is to own after the change.}
              in: {type: integer, minimum: 0, description: Copies that it gets.}
              out: {type: integer, minimum: 0, description: Complete copies that it has and gives up.}
              bytes_in: {type: integer, minimum: 0, description: The size of what it gets.}
              bytes_out: {type: integer, minimum: 0, description: The size of what it gives up.}
              bytes_sent: {type: integer, minimum: 0, description: 'What others read from it, where each copy comes from any of its owners with equal chance.'}
        partitions: {type: integer, minimum: 0, description: 'Partitions with a copy to make, those included that earlier changes still owe.'}
        replicas: {type: integer, minimum: 0, description: Copies to make.}
        bytes: {type: integer, minimum: 0, description: 'Their size, as far as the members can tell.'}
        seconds: {type: number, minimum: 0, description: 'How long the busiest node is at it at the configured pace, where nobody serves clients; 0 where nothing moves or nothing is known.'}
        busy_seconds: {type: number, minimum: 0, description: 'The same where the nodes serve clients all the while: an estimate by the average size of an object; 0 where nothing moves or nothing is known.'}
        survives_before: {$ref: '#/components/schemas/Failures', description: Now.}
        survives_after: {$ref: '#/components/schemas/Failures', description: When all copies are made.}
        lost_partitions: {type: array, description: Partitions whose last complete copies go., items: {type: integer, minimum: 0}}
        at_risk_partitions: {type: array, description: Partitions that lose a complete copy and keep fewer than a quorum., items: {type: integer, minimum: 0}}
        unreachable_partitions: {type: array, description: Others that lose a complete copy and keep such copies on members that are down only., items: {type: integer, minimum: 0}}
        warnings: {type: array, description: 'What to think about first, for a person. Not to be parsed.', items: {type: string}}
    Failures:
      type: object
      description: |
        How many members, and how many whole zones, may fail at once beside
        those that are down, whichever they are, with a quorum of owners left
        for every partition; -1 where one has none even so.
      required: [nodes, zones]
      additionalProperties: false
      properties:
        nodes: {type: integer, minimum: -1}
        zones: {type: integer, minimum: -1}
    Changed:
      type: object
      required: [node, id, state, plan]
      additionalProperties: false
      properties:
        node: {type: string, description: The name of the member that the change is about.}
        id: {$ref: '#/components/schemas/NodeID'}
        state: {$ref: '#/components/schemas/State'}
        plan: {$ref: '#/components/schemas/Plan'}
    Safety:
      type: object
      required: [node, safe, reasons, findings]
      additionalProperties: false
      properties:
        node: {type: string}
        safe: {type: boolean}
        findings:
          type: array
          description: Those of /v1/health. No quorum may depend on a member that is full, slow, freezing or cut off.
          items: {$ref: '#/components/schemas/Finding'}
        reasons:
          type: array
          description: 'Why not; where it is safe, at most a note that the member is down.'
          items:
            type: object
            required: [kind, partitions, detail]
            additionalProperties: false
            properties:
              kind:
                type: string
                description: |
                  `quorum`: partitions would have too few owners that answer.
                  `hints`: the member keeps writes that others have not got yet.
                  `transfer`: data is moving that the member gives or takes.
                  `unknown`: something that would have to be known is not.
                  `down`: the member does not answer as it is.
                enum: [quorum, hints, transfer, unknown, down]
              partitions: {type: integer, minimum: 0, description: How many it is about.}
              detail: {type: string, minLength: 1, description: For a person. Not to be parsed.}
    Explanation:
      type: object
      required: [bucket, key, node, partition, agree, verdict, replicas]
      additionalProperties: false
      properties:
        bucket: {type: string}
        key: {type: string, description: 'The key; in base64 where it is not UTF-8.'}
        key_encoding: {type: string, const: base64}
        node: {type: string, description: The node that asked the others.}
        partition: {type: integer, minimum: 0}
        agree: {type: boolean, description: 'Whether every owner and pending node answered, and all hold the same.'}
        verdict: {type: string, minLength: 1, description: 'The same, and why, for a person. Not to be parsed.'}
        replicas:
          type: array
          description: Owners, pending, outgoing and fallback nodes in the order of the ring.
          items: {$ref: '#/components/schemas/ExplainedReplica'}
    ExplainedReplica:
      type: object
      required: [node, role, hash, hinted, vector, siblings, hints, held_for, error]
      additionalProperties: false
      properties:
        node: {type: string}
        role:
          type: string
          description: An outgoing node was an owner until the ring changed.
          enum: [owner, pending, outgoing, fallback]
        hash: {type: string, pattern: '^([0-9a-f]{16})?$', description: Equal for equal copies; empty where nothing is held.}
        hinted: {type: boolean, description: 'What is shown is not a copy of the node''s own but its first hint; `held_for` has all.'}
        promised: {type: string, description: 'In a linearizable bucket, where `vector` is empty, the highest ballot promised: EPOCH.TERM.STEP.'}
        accepted: {type: string, description: The ballot of what the copy holds.}
        vector:
          type: object
          description: For each actor, in hexadecimal, the last write of it that the copy has seen.
          additionalProperties: {type: integer, minimum: 1}
        siblings:
          description: The values and deletes as they are stored, before the bucket's `conflicts` resolves them for a read.
          type: array
          items:
            type: object
            required: [dot, bytes, modified, deleted]
            additionalProperties: false
            properties:
              dot: {$ref: '#/components/schemas/Dot'}
              bytes: {type: integer, minimum: 0, description: 0 too for a value that has expired and was dropped.}
              modified: {type: string, format: date-time}
              expires: {type: string, format: date-time}
              deleted: {type: boolean, description: A delete.}
        hints: {type: integer, minimum: 0, description: Hints of the key that the node keeps for others.}
        held_for:
          type: array
          description: The nodes that these are for.
          items:
            type: object
            required: [node, hash]
            additionalProperties: false
            properties:
              node: {type: string}
              hash: {type: string, pattern: '^([0-9a-f]{16})?$'}
        leaf:
          type: object
          description: The leaf of the Merkle tree that the key is in; of replicas that answered.
          required: [number, keys, sum]
          additionalProperties: false
          properties:
            number: {type: integer, minimum: 0}
            keys: {type: integer, minimum: 0}
            sum: {$ref: '#/components/schemas/Hash'}
        error: {type: string, description: Why the node did not answer; empty if it did.}
    Hints:
      type: object
      required: [node, hints, bytes, targets]
      additionalProperties: false
      properties:
        node: {type: string, description: The node that keeps them.}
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
              state:
                type: string
                description: '`waiting`: the target is down. `draining`: hints are on their way. `idle`: there is nothing to do.'
                enum: [waiting, draining, idle]
              delivered: {type: integer, minimum: 0, description: Hints delivered since the node started.}
              last_error: {type: string, description: Why the last delivery failed; empty if it did not.}
    Host:
      type: object
      required: [node, id, cluster_id, version, revision, go, os, arch, cpus, started, now, settings]
      additionalProperties: false
      properties:
        node: {type: string}
        id: {$ref: '#/components/schemas/NodeID'}
        cluster_id: {type: string, description: Empty before the node has joined.}
        version: {type: string}
        revision: {type: string, description: The commit; empty where the build does not know it.}
        go: {type: string}
        os: {type: string}
        arch: {type: string}
        cpus: {type: integer, minimum: 1}
        started: {type: string, format: date-time}
        now: {type: string, format: date-time, description: The wall clock of the node.}
        settings:
          type: array
          description: Those in force, and where each came from.
          items:
            type: object
            required: [name, value, source]
            additionalProperties: false
            properties:
              name: {type: string}
              value: {type: string}
              source: {type: string}
    Pace:
      type: object
      required: [node, bytes_per_second, held, setting]
      additionalProperties: false
      properties:
        node: {type: string}
        bytes_per_second: {type: integer, minimum: 0, description: The pace in force; 0 where transfers are held.}
        held: {type: boolean, description: Whether transfers are held.}
        setting: {type: integer, minimum: 1, description: 'The setting `transfer_bytes_per_second`.'}
        until: {type: string, format: date-time, description: When the setting is in force again; missing where it is.}
    Reach:
      type: object
      required: [node, peers]
      additionalProperties: false
      properties:
        node: {type: string, description: The node that tried.}
        peers:
          type: array
          items:
            type: object
            required: [name, id, alive, udp, rpc]
            additionalProperties: false
            properties:
              name: {type: string}
              id: {$ref: '#/components/schemas/NodeID'}
              alive: {type: boolean, description: As far as failure detection knows.}
              udp: {$ref: '#/components/schemas/Way'}
              rpc: {$ref: '#/components/schemas/Way'}
    TraceName: {type: string, pattern: '^[A-Za-z0-9._-]{1,64}$'}
    Trace:
      type: object
      required: [state, spans]
      additionalProperties: false
      properties:
        state: {type: string, enum: [waiting, running, complete], description: A trace may still be running after the client was answered.}
        trace_id: {type: string, description: The W3C trace ID; absent while waiting.}
        missing: {type: array, items: {type: string}, description: Nodes that the request was forwarded to and whose spans are not known.}
        omitted: {type: integer, description: Spans beyond the 128 that a node records of one request.}
        spans:
          type: array
          description: The request itself first, and parents before their children.
          items:
            type: object
            required: [id, name, node, start_ms, duration_ms]
            additionalProperties: false
            properties:
              id: {type: string}
              parent: {type: string}
              name: {type: string}
              node: {type: string, description: The node that recorded the span.}
              peer: {type: string, description: The node that it called.}
              start_ms: {type: number, description: Since the start of the request.}
              duration_ms: {type: number, description: The time so far while the span runs.}
              outcome: {type: string, description: The HTTP status of the request or one word for a step; absent while the span runs.}
              failed: {type: boolean}
              attributes: {type: object, additionalProperties: {type: string}}
    Way:
      type: object
      required: [ok, round_trip_ms, error]
      additionalProperties: false
      properties:
        ok: {type: boolean}
        round_trip_ms: {type: number, minimum: 0, description: 0 where there was no answer.}
        error: {type: string, description: Empty where there was one.}
    Replay:
      type: object
      required: [pending]
      additionalProperties: false
      properties:
        pending: {type: integer, minimum: 0, description: Hints that are to be delivered.}
    Convergence:
      type: object
      required: [node, converged, oldest_proof_seconds, partitions, pairs_total, stale, unproven, unreachable, filling, hints, tombstones, purge_blockers, verified_seconds_ago]
      additionalProperties: false
      properties:
        node: {type: string, description: The node that asked the others.}
        converged: {type: boolean, description: 'Whether every pair holds, every member answered, and there are no hints and nothing to be filled.'}
        oldest_proof_seconds:
          type: [number, 'null']
          minimum: 0
          description: Age of the oldest proof among all pairs; null where a pair was never proven.
        partitions: {type: integer, minimum: 1}
        pairs_total: {type: integer, minimum: 0, description: Pairs of settled owners of all partitions.}
        stale: {type: integer, minimum: 0, description: Pairs that do not hold.}
        unproven: {type: integer, minimum: 0, description: Pairs among these that were never proven equal.}
        pairs:
          type: array
          description: Missing with `pairs=false`, those that do not hold with `stale=true`; in the order of partition and names.
          items: {$ref: '#/components/schemas/ConvergencePair'}
        unreachable: {type: array, items: {type: string}, description: Members that did not answer.}
        filling: {type: integer, minimum: 0, description: 'Partitions that members are to own and are still being filled with, each counted at each member.'}
        hints: {type: integer, minimum: 0, description: Hints that the members keep.}
        tombstones:
          type: integer
          minimum: 0
          description: |
            Copies of deleted keys that are not purged: each member counts its
            own, so that a deleted key with three owners is three. 0 when all
            are purged.
        verified_seconds_ago:
          type: [number, 'null']
          minimum: 0
          description: |
            When the data on disk was last verified: the age of the oldest last
            complete scrub among the members that responded. It is null if one of
            them has never completed a scrub. `converged` does not depend on it.
        purge_blockers:
          type: array
          description: The nodes that keep deleted keys from being purged, each with one reason.
          items:
            type: object
            required: [node, reason]
            additionalProperties: false
            properties:
              node: {type: string}
              reason: {type: string}
    ConvergencePair:
      type: object
      description: Two owners of a partition. Each reports the pair, and the younger proof counts.
      required: [partition, a, b, proven_seconds_ago, holds]
      additionalProperties: false
      properties:
        partition: {type: integer, minimum: 0}
        a: {type: string, description: The name of an owner.}
        b: {type: string, description: 'That of the other, which sorts after it.'}
        proven_seconds_ago:
          type: [number, 'null']
          minimum: 0
          description: When the two were last found equal; null if never.
        holds:
          type: boolean
          description: |
            Whether both owners vouch for the proof: neither knows of anything
            that has happened since, such as the other being down or restarted or
            an exchange that did not end in equality.
    Repair:
      type: object
      required: [node, running, pairs_done, pairs_total, keys_shipped, bytes_shipped, members, unreachable]
      additionalProperties: false
      properties:
        node: {type: string, description: The node that asked the others.}
        running: {type: boolean, description: Whether the repair of any member runs.}
        pairs_done: {type: integer, minimum: 0, description: Pairs that were compared and made equal.}
        pairs_total: {type: integer, minimum: 0, description: Pairs that are meant.}
        keys_shipped: {type: integer, minimum: 0, description: 'Objects that were sent or fetched, because a replica lacked them.'}
        bytes_shipped: {type: integer, minimum: 0}
        members:
          type: array
          description: One for each member that answered.
          items:
            type: object
            required: [node, id, running, pairs_done, pairs_total, keys_shipped, bytes_shipped, unreachable]
            additionalProperties: false
            properties:
              node: {type: string}
              id: {type: integer, minimum: 0, description: 'Tells the repairs of one member apart since it started; 0: there was none.'}
              running: {type: boolean}
              started: {type: string, format: date-time}
              pairs_done: {type: integer, minimum: 0, description: Pairs that were compared and made equal.}
              pairs_total: {type: integer, minimum: 0, description: Pairs that are meant.}
              keys_shipped: {type: integer, minimum: 0, description: 'Objects that were sent or fetched, because a replica lacked them.'}
              bytes_shipped: {type: integer, minimum: 0}
              unreachable: {type: array, items: {type: string}, description: Members whose pairs could not be compared.}
        unreachable: {type: array, items: {type: string}, description: Members that did not answer.}
    Scrub:
      type: object
      required: [node, members, unreachable]
      additionalProperties: false
      properties:
        node: {type: string, description: The member that queried the others.}
        members:
          type: array
          description: The members that responded, sorted by name.
          items:
            type: object
            required: [node, pass, running, bytes_done, bytes_total, damaged_files, repairing, keys_lost, verified_seconds_ago]
            additionalProperties: false
            properties:
              node: {type: string}
              pass: {type: integer, minimum: 0, description: 'Counts the passes of the member, also across restarts. It is 0 before the first.'}
              running: {type: boolean}
              bytes_done: {type: integer, minimum: 0, description: 'The part of `bytes_total` that has been verified, or that compactions have rewritten since.'}
              bytes_total: {type: integer, minimum: 0, description: The size of the table files when the pass began.}
              damaged_files: {type: integer, minimum: 0, description: Files in which the pass has found damage.}
              error: {type: string, description: Why a file could not be verified. A pass with an error does not count as complete.}
              repairing: {type: boolean, description: The member has damage that it has not repaired yet.}
              keys_lost: {type: boolean, description: The member has damaged keys that no replica could restore.}
              verified_seconds_ago:
                type: [number, 'null']
                minimum: 0
                description: Time since the last complete pass began; null if there was none.
        unreachable: {type: array, items: {type: string}, description: Members that did not respond.}
    Health:
      type: object
      required: [node, at, healthy, findings, nodes]
      additionalProperties: false
      properties:
        node: {type: string, description: The node that judged. All times are by its clock.}
        at: {type: string, format: date-time}
        healthy: {type: boolean, description: There is no finding but notes.}
        findings:
          type: array
          description: Worst first.
          items: {$ref: '#/components/schemas/Finding'}
        nodes:
          type: array
          description: The members that are not removed, by name.
          items:
            type: object
            required: [name, http, up]
            additionalProperties: false
            properties:
              name: {type: string}
              http: {type: string, description: 'The host:port of its API and its console.'}
              up: {type: boolean, description: Some member reaches it.}
              vitals:
                type: object
                description: Missing if no report of the member came.
                required: [version, uptime_seconds, clock_offset_seconds, disk_used_bytes, disk_free_bytes, disk_total_bytes, disk_floor_bytes]
                additionalProperties: false
                properties:
                  version: {type: string}
                  uptime_seconds: {type: number, minimum: 0}
                  clock_offset_seconds: {type: number, description: How far its clock is ahead of the median of all members.}
                  disk_used_bytes: {type: integer, minimum: 0, description: The size of its store.}
                  disk_free_bytes: {type: integer, minimum: -1, description: Of the file system; -1 if unknown.}
                  disk_total_bytes: {type: integer, minimum: -1, description: Of the file system; -1 if unknown.}
                  disk_floor_bytes: {type: integer, minimum: 0, description: With less free space it refuses new values.}
                  verified_seconds_ago: {type: number, minimum: 0, description: Time since its last complete scrub began. Missing if there was none.}
    Finding:
      type: object
      description: Name and subject identify a finding while it lasts. Its texts are for people, and not to be parsed.
      required: [name, severity, subject, since, summary, impact, steps]
      additionalProperties: false
      properties:
        name: {type: string, description: 'Its kind, such as DiskFull, and the name of its alert.'}
        severity:
          type: string
          description: |
            `critical`: clients feel it now.
            `warning`: a fault that the cluster works around, or that is about to happen.
            `planned`: a restart, a join or a leave is not over yet.
            `note`: advice.
          enum: [critical, warning, planned, note]
        subject: {type: string, description: A node; two names and a comma for a link; empty for the cluster.}
        since: {type: string, format: date-time, description: When any member first noticed it.}
        summary: {type: string, minLength: 1, description: What is wrong.}
        impact: {type: string, minLength: 1, description: What that means for clients.}
        steps:
          type: array
          description: What to do, in order.
          items:
            type: object
            required: [text]
            additionalProperties: false
            properties:
              text: {type: string}
              command: {type: string, description: For a shell.}
        runbook: {type: string, description: A path in the source tree.}
    History:
      type: object
      required: [start, step_seconds, cluster, nodes]
      additionalProperties: false
      properties:
        start: {type: string, format: date-time, description: When the first step began.}
        step_seconds: {type: number}
        cluster: {$ref: '#/components/schemas/Traffic'}
        nodes:
          type: object
          description: The requests that clients sent to each member, by name.
          additionalProperties: {$ref: '#/components/schemas/Traffic'}
    Traffic:
      type: object
      description: |
        Reads, writes and errors (statuses of 500 or more) are requests per second.
        The percentiles are of single-key requests, in milliseconds.
      required: [reads, writes, errors, p50_ms, p99_ms]
      additionalProperties: false
      properties:
        reads: {$ref: '#/components/schemas/Series'}
        writes: {$ref: '#/components/schemas/Series'}
        errors: {$ref: '#/components/schemas/Series'}
        p50_ms: {$ref: '#/components/schemas/Series'}
        p99_ms: {$ref: '#/components/schemas/Series'}
    Series:
      type: array
      description: A value for each step, oldest first; null where none is known.
      items: {type: [number, 'null']}
    Events:
      type: object
      required: [events]
      additionalProperties: false
      properties:
        events:
          type: array
          maxItems: 500
          items:
            type: object
            required: [at, kind, text]
            additionalProperties: false
            properties:
              at: {type: string, format: date-time}
              kind: {type: string, enum: [member, fault, repair, operator]}
              text: {type: string, description: For a person. Not to be parsed.}
    Probe:
      type: object
      required: [status, node, version]
      additionalProperties: false
      properties:
        status: {type: string, enum: [ok, ready]}
        node: {type: string}
        version: {type: string}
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
      type: object
      description: |
        One of `key` and `key_base64`, for a put one of `value` and
        `value_base64`, and for an add `delta`. The other fields are what the
        headers and parameters of a single request are; those of a value and
        `replace` are for puts, `ttl` for puts and adds, `context` for all but
        adds, `idempotency_key` for writes.
      required: [op]
      additionalProperties: false
      properties:
        op: {type: string, enum: [get, put, delete, add]}
        key: {type: string, minLength: 1, maxLength: 1024}
        key_base64: {type: string, description: For a key that is not UTF-8.}
        value: {type: string}
        value_base64: {type: string, description: For a value that is not UTF-8.}
        content_type: {type: string, default: application/octet-stream}
        meta:
          type: object
          additionalProperties: {type: string}
        ttl: {$ref: '#/components/schemas/Duration'}
        delta: {type: integer, minimum: -9223372036854775808, maximum: 9223372036854775807, description: What is added to the counter.}
        context: {type: string, pattern: '^[A-Za-z0-9_~-]*$', description: 'As the header: a token, or `none` from a writer who has seen nothing.'}
        idempotency_key: {type: string, pattern: '^[ -~]{1,255}$', description: 'As the header. `Idempotency-Age`, in the header of the batch, holds for all of its keys.'}
        replace:
          type: boolean
          default: false
          description: |
            For a put without a context, in buckets whose `conflicts` merge values:
            it replaces what a read of the key at the same consistency sees, where it
            would be merged with it. Elsewhere such a put replaces what is there anyway.
    BatchResults:
      type: object
      required: [results]
      additionalProperties: false
      properties:
        results:
          type: array
          items: {$ref: '#/components/schemas/BatchResult'}
    BatchResult:
      type: object
      description: |
        What the answer to a single request would have in its headers and body:
        `dot` to `value` with a 200, `siblings` with a 300, `problem` with 400
        and more. The 200 of an add is that of a get: `value` is the count.
      required: [status]
      additionalProperties: false
      properties:
        status: {type: integer, minimum: 200, maximum: 599}
        context: {$ref: '#/components/schemas/Context'}
        etag: {type: string, pattern: '^(W/)?"([0-9a-f]{16}|[0-9]+)"$'}
        replicas: {type: string, pattern: '^acked=[0-9]+ hinted=[0-9]+ required=[0-9]+$'}
        coordinator: {type: string, description: The node that coordinated the write.}
        dot: {$ref: '#/components/schemas/Dot'}
        content_type: {type: string}
        modified: {type: string, format: date-time}
        expires_at: {type: string, format: date-time}
        meta:
          type: object
          additionalProperties: {type: string}
        encoding: {type: string, enum: [utf-8, base64]}
        value: {type: string}
        siblings:
          type: array
          minItems: 2
          items: {$ref: '#/components/schemas/Sibling'}
        problem: {$ref: '#/components/schemas/Problem'}
    Problem:
      type: object
      description: RFC 9457.
      required: [type, title, status, detail, retryable]
      additionalProperties: false
      properties:
        type:
          type: string
          enum:
            - /problems/bad-bucket
            - /problems/bad-key
            - /problems/bad-parameter
            - /problems/bad-header
            - /problems/bad-context
            - /problems/bad-body
            - /problems/invalid-request
            - /problems/key-not-found
            - /problems/no-such-resource
            - /problems/no-such-node
            - /problems/method-not-allowed
            - /problems/not-acceptable
            - /problems/cross-origin
            - /problems/unauthenticated
            - /problems/forbidden
            - /problems/tls-required
            - /problems/too-many-tries
            - /problems/repair-running
            - /problems/backup-not-found
            - /problems/target-not-allowed
            - /problems/target-unusable
            - /problems/precondition
            - /problems/conflicts-differ
            - /problems/feature-off
            - /problems/too-many-siblings
            - /problems/siblings-too-large
            - /problems/stamp-in-future
            - /problems/value-does-not-fit
            - /problems/counter-out-of-range
            - /problems/counter-busy
            - /problems/condition-failed
            - /problems/outcome-forgotten
            - /problems/contended
            - /problems/in-doubt
            - /problems/length-required
            - /problems/context-not-visible
            - /problems/value-too-large
            - /problems/batch-answer-too-large
            - /problems/internal
            - /problems/replica-corrupt
            - /problems/quorum-not-reached
            - /problems/hints-full
            - /problems/overloaded
            - /problems/not-ready
            - /problems/not-live
            - /problems/ring-changing
            - /problems/bucket-dropping
            - /problems/unreachable
            - /problems/outcome-unknown
            - /problems/canceled
            - /problems/deadline-exceeded
            - /problems/disk-full
        title: {type: string}
        status: {type: integer, minimum: 400, maximum: 599}
        detail: {type: string, minLength: 1, description: What happened and what to do.}
        retryable: {type: boolean, description: 'Whether the same request, unchanged, may succeed later.'}
        parameter: {type: string, description: 'The query parameter, or the field of a batch''s operation, that is wrong.'}
        header: {type: string, description: The header that is wrong.}
        etag: {type: string, description: That of the value which failed a condition.}
        fence: {type: string, description: Its fencing number.}
        maybe_applied: {type: boolean, description: Whether a write may have been applied all the same.}
        required: {type: integer, minimum: 0, description: Replicas that had to answer.}
        received: {type: integer, minimum: 0, description: Replicas that did.}
        lost_partitions:
          type: array
          description: Partitions that a refused change would leave without a complete copy; the first 1000, where there are more.
          items: {type: integer, minimum: 0}
        at_risk_partitions:
          type: array
          description: Partitions to which it would leave fewer complete copies than a quorum; the first 1000.
          items: {type: integer, minimum: 0}
        replicas:
          type: array
          description: The replicas that failed.
          items:
            type: object
            required: [node, error]
            additionalProperties: false
            properties:
              node: {type: string}
              error: {type: string}
