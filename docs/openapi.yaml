# The local API of quorumd. The test src/api/openapi_test.rs compares this file with the code.
openapi: "3.1.1"

info:
  title: quorumd
  version: "1"
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  summary: The HTTP API of the quorumd daemon on its own host
  description: |-
    This file describes every request for programs. [api.md](api.md) explains the same API for
    people.

    - **HEAD**: Every path that answers `GET` also answers `HEAD`.
    - **Names**: Keys and the names of locks, elections and barriers are the rest of the path. They
      may contain slashes. Send each slash as it is or as `%2F`: both mean the same. OpenAPI clients
      send `%2F`.
    - **Streams**: With the media type `application/x-ndjson`, each line is one JSON message. With
      `text/event-stream`, the `data` of each event is one JSON message. The schema of a stream
      describes one line or one event.
    - **Strict requests**: The daemon refuses unknown query parameters and unknown JSON fields.
    - **Optional fields**: In a request, null means the same as an absent field.
    - **New fields**: Later versions may add fields, messages and values to answers. Ignore those
      that your program does not know.
    - **Access**: `x-access` says who may send a request: `anyone` who can connect, an
      `administrator`, or everybody whom the access `rules` allow to use the names in the request.

servers:
  - url: http://localhost
    description: >-
      The unix socket, `/run/quorumd/quorumd.sock` by default. The permissions of its file determine
      who may connect. Requests need no token. With curl: `curl --unix-socket
      /run/quorumd/quorumd.sock http://localhost/v1/status`.
  - url: http://127.0.0.1:{port}
    description: >-
      The loopback port, if the setting `http.listen` is present. Every request needs the token.
    variables:
      port:
        default: "7401"
        description: The port in `http.listen`.

security:
  - token: []
  - {}

tags:
  - name: keys
    description: Keys, transactions and watches.
  - name: leases
    description: Leases, which end if nobody renews them.
  - name: locks
    description: Locks and semaphores.
  - name: elections
    description: Elections of a leader.
  - name: barriers
    description: Barriers, at which participants wait for each other.
  - name: cluster
    description: The node and the members of the cluster.
  - name: access
    description: The access rules of the host.
  - name: certificates
    description: The certificate authority and join tokens.
  - name: monitoring
    description: Health checks and metrics.
  - name: streams
    description: Requests that can be answered with a stream.

paths:
  /v1/kv/{key}:
    parameters:
      - {$ref: "#/components/parameters/key"}
    get:
      operationId: getKey
      tags: [keys]
      summary: Read a key
      description: |-
        The answer is the value itself. With `Accept: application/json`, the answer is a JSON
        document with the value and its revisions.

        To follow a key, repeat the request with `wait_after` and the `Quorumd-Revision` of the last
        answer, which can also be a 304 or a 404.
      x-access: rules
      parameters:
        - name: revision
          in: query
          description: Read the key as it was at this revision. Not together with `wait_after`.
          schema: {$ref: "#/components/schemas/Number"}
        - name: wait_after
          in: query
          description: >-
            Answer only when the key has been changed or deleted after this revision. If that does
            not happen within `timeout`, the status is 304.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
        - name: If-None-Match
          in: header
          description: >-
            Revisions in double quotes, or `*`. If the key was last changed by one of them, the
            status is 304.
          schema: {type: string}
          example: '"42"'
      responses:
        "200":
          description: The key exists.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            ETag: {$ref: "#/components/headers/ETag"}
            Quorumd-Create-Revision: {$ref: "#/components/headers/Quorumd-Create-Revision"}
            Quorumd-Mod-Revision: {$ref: "#/components/headers/Quorumd-Mod-Revision"}
            Quorumd-Version: {$ref: "#/components/headers/Quorumd-Version"}
            Quorumd-Lease: {$ref: "#/components/headers/Quorumd-Lease"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Record"}
            application/octet-stream:
              schema: {}
        "304":
          description: >-
            The key has not changed. The headers about the key are absent if the key does not exist.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            ETag: {$ref: "#/components/headers/ETag"}
            Quorumd-Create-Revision: {$ref: "#/components/headers/Quorumd-Create-Revision"}
            Quorumd-Mod-Revision: {$ref: "#/components/headers/Quorumd-Mod-Revision"}
            Quorumd-Version: {$ref: "#/components/headers/Quorumd-Version"}
            Quorumd-Lease: {$ref: "#/components/headers/Quorumd-Lease"}
        default: {$ref: "#/components/responses/Problem"}
    put:
      operationId: putKey
      tags: [keys]
      summary: Set a key
      description: |-
        The body is the new value, up to 1 MiB.

        Keys that begin with `_` belong to the daemon. The only exception is `_access/{name}`, whose
        value is a `Reservation`. Only administrators may write it.
      x-access: rules
      parameters:
        - name: lease
          in: query
          description: >-
            The lease to attach the key to. The key is deleted when this lease ends. Without this
            parameter, the key is detached from its lease.
          schema: {$ref: "#/components/schemas/HexId"}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/If-Match"}
        - {$ref: "#/components/parameters/If-None-Match"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        description: The new value.
        content:
          application/octet-stream:
            schema: {}
      responses:
        "200":
          description: The key existed and has the new value.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            ETag: {$ref: "#/components/headers/ETag"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/PutAnswer"}
        "201":
          description: The key was created.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            ETag: {$ref: "#/components/headers/ETag"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/PutAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: deleteKey
      tags: [keys]
      summary: Delete a key
      description: The request also succeeds if the key does not exist. Then `deleted` is 0.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/If-Match"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The key does not exist any more.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/DeleteAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/kv:
    get:
      operationId: listKeys
      tags: [keys]
      summary: List the keys with a prefix
      description: >-
        The keys are in byte order. A page ends after `limit` keys or 4 MiB. If `more` is true, read
        the next page with the last key as `start_after` and the `revision` of the first page.
      x-access: rules
      parameters:
        - name: prefix
          in: query
          required: true
          description: >-
            The prefix of the keys. An empty prefix means all keys that do not begin with `_`.
          schema: {type: string, maxLength: 4096}
        - {$ref: "#/components/parameters/limit"}
        - name: start_after
          in: query
          description: Start after this key.
          schema: {type: string}
        - name: keys_only
          in: query
          description: Leave out the values.
          schema: {type: boolean, default: false}
        - name: count_only
          in: query
          description: Return only the number of all keys with the prefix.
          schema: {type: boolean, default: false}
        - name: revision
          in: query
          description: Read the keys as they were at this revision.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of keys.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ListAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: deleteKeys
      tags: [keys]
      summary: Delete all keys with a prefix
      description: >-
        One revision deletes at most 1,000 keys. If more keys have the prefix, the daemon deletes
        them in several revisions, which readers can observe. After a 504, some keys may be left:
        send the request again.
      x-access: rules
      parameters:
        - name: prefix
          in: query
          required: true
          description: The prefix of the keys. An empty prefix requires `all=true`.
          schema: {type: string, maxLength: 4096}
        - name: all
          in: query
          description: Confirms that an empty prefix deletes all keys.
          schema: {type: boolean, default: false}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The keys are deleted.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/DeleteAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/txn:
    post:
      operationId: executeTransaction
      tags: [keys]
      summary: Execute a transaction
      description: >-
        If all conditions in `if` hold, the daemon executes the operations in `then`, otherwise
        those in `else`. All writes have the same revision. An operation sees the writes of the
        operations before it. A list may not write a key twice.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/TxnRequest"}
      responses:
        "200":
          description: The transaction was executed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TxnAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/watch:
    get:
      operationId: watchKeys
      tags: [keys, streams]
      summary: Watch keys for changes
      description: |-
        The stream contains every change exactly once, in the order of revisions. The request needs
        either `key` or `prefix`.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events. The `id` of an
        event is the revision after which another watch can resume.
      x-access: rules
      parameters:
        - name: key
          in: query
          description: Watch this key.
          schema: {type: string, minLength: 1, maxLength: 4096}
        - name: prefix
          in: query
          description: >-
            Watch all keys with this prefix. An empty prefix means all keys that do not begin with
            `_`.
          schema: {type: string, maxLength: 4096}
        - name: from
          in: query
          description: "Start with the changes of this revision. Default: changes from now on."
          schema: {$ref: "#/components/schemas/Number"}
        - name: initial
          in: query
          description: Send the present keys first.
          schema: {type: boolean, default: false}
        - name: prev
          in: query
          description: >-
            Add the previous value to each change. After 16 MiB of previous values in one message,
            the others are left out.
          schema: {type: boolean, default: false}
        - name: require_leader
          in: query
          description: End the stream when this node has no leader.
          schema: {type: boolean, default: false}
        - name: epoch
          in: query
          description: >-
            The epoch that `from` or `Last-Event-ID` belongs to. In another epoch, the request fails
            with code `compacted`.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/timeout"}
        - name: Last-Event-ID
          in: header
          description: Resume after this revision.
          schema: {$ref: "#/components/schemas/Number"}
      responses:
        "200":
          description: A stream of messages.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            Cache-Control: {$ref: "#/components/headers/Cache-Control"}
          content:
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/WatchMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/WatchMessage"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/leases:
    get:
      operationId: listLeases
      tags: [leases]
      summary: List leases
      description: Administrators see all leases, other callers only their own.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - name: start_after
          in: query
          description: Start after the lease with this id.
          schema: {$ref: "#/components/schemas/HexId"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of leases.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeasesAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: grantLease
      tags: [leases, streams]
      summary: Grant a lease
      description: |-
        With `"bind": "connection"`, the answer is a stream of the states of the lease, and the
        lease ends with the connection. Otherwise the answer is a single JSON document.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/GrantLeaseRequest"}
      responses:
        "201":
          description: The lease is granted.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeaseAnswer"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/LeaseMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/LeaseMessage"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/leases/{lease}:
    parameters:
      - {$ref: "#/components/parameters/lease"}
    get:
      operationId: getLease
      tags: [leases]
      summary: Show a lease
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The lease exists.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeaseView"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: revokeLease
      tags: [leases]
      summary: Revoke a lease
      description: One revision deletes the lease, its keys and its places in queues.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The lease is revoked.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/RevokeAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/leases/{lease}/events:
    parameters:
      - {$ref: "#/components/parameters/lease"}
    get:
      operationId: followLease
      tags: [leases, streams]
      summary: Follow the states of a lease
      description: >-
        The stream ends after the state `lost` or `error`. With `Accept: text/event-stream`, the
        stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A stream of messages.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            Cache-Control: {$ref: "#/components/headers/Cache-Control"}
          content:
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/LeaseMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/LeaseMessage"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/leases/{lease}/keepalive:
    parameters:
      - {$ref: "#/components/parameters/lease"}
    post:
      operationId: renewLease
      tags: [leases]
      summary: Renew a lease
      description: 'Only leases with `"bind": "none"` need keepalives. Any node accepts them.'
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The lease is renewed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/KeepaliveAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/locks:
    get:
      operationId: listLocks
      tags: [locks]
      summary: List the locks that are in use
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/start_after"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of locks.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LocksAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/locks/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: >-
          The name of the lock. The name may contain slashes. Send each slash as it is or as `%2F`.
        schema: {type: string, minLength: 1, maxLength: 1024}
        example: backup
    get:
      operationId: getLock
      tags: [locks]
      summary: Show who holds a lock and who waits
      description: A lock that nobody uses has no holders and no waiters.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The holders of the lock and those who wait for it.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LockView"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: acquireLock
      tags: [locks, streams]
      summary: Acquire a lock
      description: |-
        The request waits until the caller holds the lock. Callers are served in the order of their
        requests.

        The answer depends on the lease:

        - With `lease`, or with `"bind": "process"`: a single JSON document. With `lease`, the
          header `Accept: application/x-ndjson` requests a stream instead.
        - Otherwise: a stream. The daemon releases the lock when the connection closes.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/AcquireRequest"}
      responses:
        "200":
          description: The caller holds the lock, or a stream that reports when.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/HeldAnswer"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/PlaceMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/PlaceMessage"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: releaseLock
      tags: [locks]
      summary: Release a lock
      description: Removes a place from the queue, no matter whether it holds or waits.
      x-access: rules
      parameters:
        - name: token
          in: query
          required: true
          description: The token of the place.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The place is removed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReleaseAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/elections:
    get:
      operationId: listElections
      tags: [elections]
      summary: List the elections that have a leader
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/start_after"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of elections.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ElectionsAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/elections/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: >-
          The name of the election. The name may contain slashes. Send each slash as it is or as
          `%2F`.
        schema: {type: string, minLength: 1, maxLength: 1024}
        example: web
    get:
      operationId: getElection
      tags: [elections, streams]
      summary: Show the leader and the candidates of an election
      description: >-
        With `watch=true`, the answer is a stream with the present leader and every later change of
        the leader or its value. With `Accept: text/event-stream`, the stream consists of
        Server-Sent Events.
      x-access: rules
      parameters:
        - name: watch
          in: query
          description: Follow the changes of the leader.
          schema: {type: boolean, default: false}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The election, or a stream of its leaders.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ElectionView"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/ElectionMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/ElectionMessage"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: campaign
      tags: [elections, streams]
      summary: Take part in an election
      description: |-
        The request waits until the caller leads. Callers are served in the order of their requests.

        The answer depends on the lease:

        - With `lease`, or with `"bind": "process"`: a single JSON document. With `lease`, the
          header `Accept: application/x-ndjson` requests a stream instead.
        - Otherwise: a stream. The daemon ends the candidacy when the connection closes.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/CampaignRequest"}
      responses:
        "200":
          description: The caller leads, or a stream that reports when.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/HeldAnswer"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/PlaceMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/PlaceMessage"}
        default: {$ref: "#/components/responses/Problem"}
    put:
      operationId: proclaim
      tags: [elections]
      summary: Change the value that a candidate publishes
      x-access: rules
      parameters:
        - name: token
          in: query
          required: true
          description: The token of the candidate.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        description: The new value.
        content:
          application/octet-stream:
            schema: {}
      responses:
        "200":
          description: The candidate has the new value.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReleaseAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: resign
      tags: [elections]
      summary: Resign from an election
      description: Removes a candidate, no matter whether it leads or waits.
      x-access: rules
      parameters:
        - name: token
          in: query
          required: true
          description: The token of the candidate.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The candidate is removed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReleaseAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/barriers:
    get:
      operationId: listBarriers
      tags: [barriers]
      summary: List the barriers that have participants
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/start_after"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of barriers.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BarriersAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/barriers/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: >-
          The name of the barrier. The name may contain slashes. Send each slash as it is or as
          `%2F`.
        schema: {type: string, minLength: 1, maxLength: 1024}
        example: start
    get:
      operationId: getBarrier
      tags: [barriers]
      summary: Show the participants of a barrier
      description: A barrier that nobody uses has no participants.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The participants of the barrier.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BarrierView"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: enterBarrier
      tags: [barriers, streams]
      summary: Wait at a barrier
      description: |-
        The request waits until `count` participants have arrived. Then the barrier releases all of
        them in one revision.

        The answer depends on the lease:

        - With `lease`, or with `"bind": "process"`: a single JSON document. With `lease`, the
          header `Accept: application/x-ndjson` requests a stream instead.
        - Otherwise: a stream. The caller no longer takes part when the connection closes.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/BarrierRequest"}
      responses:
        "200":
          description: The barrier has opened, or a stream that reports when.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BarrierReadyAnswer"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/BarrierMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/BarrierMessage"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: leaveBarrier
      tags: [barriers]
      summary: Remove a participant from a barrier
      x-access: rules
      parameters:
        - name: place
          in: query
          required: true
          description: The place of the participant.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The participant is removed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/BarrierLeaveAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/status:
    get:
      operationId: getStatus
      tags: [cluster]
      summary: Show the status of this node
      description: The node answers at once, even if the cluster has no leader.
      x-access: anyone
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The status of this node.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/StatusAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/cluster:
    get:
      operationId: getClusterStatus
      tags: [cluster]
      summary: Show the status of all members
      description: >-
        The node asks every member for its status, also if the cluster has no leader. Each member
        has three seconds to answer, and at most 64 are asked at the same time. When `timeout` has
        passed, the remaining members are reported as unreachable.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The status of all members.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ClusterAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/members:
    get:
      operationId: listMembers
      tags: [cluster]
      summary: List the members of the cluster
      description: The node answers at once, even if the cluster has no leader.
      x-access: anyone
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The members that this node knows.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/MembersAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    put:
      operationId: changeMembers
      tags: [cluster, streams]
      summary: Change the members of the cluster
      description: |-
        The body lists all members to have after the change. Any number of members may change at
        once. The change continues if the connection closes.

        The answer is a stream about the progress. With `Accept: application/json`, the answer is a
        single JSON document when the change is complete. With `Accept: text/event-stream`, the
        stream consists of Server-Sent Events.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/MembersRequest"}
      responses:
        "200":
          description: >-
            The change is complete, or a stream about its progress. A stream has no headers with
            revision and epoch.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ChangeDone"}
            application/x-ndjson:
              schema: {$ref: "#/components/schemas/MembersMessage"}
            text/event-stream:
              schema:
                type: object
                required: [data]
                properties:
                  data:
                    type: string
                    contentMediaType: application/json
                    contentSchema: {$ref: "#/components/schemas/MembersMessage"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/members/cancel:
    post:
      operationId: cancelMembersChange
      tags: [cluster]
      summary: Cancel a change of members
      description: Only possible while the new voters catch up.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The change is cancelled. The answer contains the present members.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ChangeDone"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/leader:
    post:
      operationId: transferLeadership
      tags: [cluster]
      summary: Transfer leadership to another voter
      description: The request waits until the new leader leads. Writes wait in the meantime.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/LeaderRequest"}
      responses:
        "200":
          description: The new leader leads.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeaderAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/reload:
    post:
      operationId: reloadConfiguration
      tags: [cluster]
      summary: Read the configuration, certificates and token again
      description: >-
        If a file contains an error, or a change requires a restart, the status is 412 and nothing
        changes.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The daemon uses the present files.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReloadAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/compact:
    post:
      operationId: compactHistory
      tags: [keys]
      summary: Delete old history
      description: Earlier revisions can no longer be read or watched.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/CompactRequest"}
      responses:
        "200":
          description: The history is compacted.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/CompactAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/backup:
    get:
      operationId: saveBackup
      tags: [keys]
      summary: Make a backup
      description: |
        All keys at one revision, except keys that are attached to a lease and names that begin with
        `_`. If the end is missing, the daemon has stopped meanwhile.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The backup.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/octet-stream: {}
        default: {$ref: "#/components/responses/Problem"}
    put:
      operationId: restoreBackup
      tags: [keys]
      summary: Restore a backup
      description: |
        Replaces all keys that a backup can contain, in one step on all members. A new epoch begins.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        required: true
        content:
          application/octet-stream: {}
      responses:
        "200":
          description: The backup is restored.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/RestoreAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/access:
    get:
      operationId: listAccessRules
      tags: [access]
      summary: List the access rules of this host
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The access rules.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/AccessAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/access/check:
    post:
      operationId: checkAccess
      tags: [access]
      summary: Check what a caller may do
      description: >-
        Everybody may ask about themselves. Only administrators may ask about other users.
      x-access: anyone
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/AccessCheckRequest"}
      responses:
        "200":
          description: The decision of the access rules.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/AccessCheckAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/ca:
    get:
      operationId: getAuthority
      tags: [certificates]
      summary: Show the certificate authority
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The certificate authority.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/CaAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/ca/finish:
    post:
      operationId: finishRotationPhase
      tags: [certificates]
      summary: End the current phase of a rotation
      description: >-
        Use this request if a member cannot complete the phase, for example because its host is
        lost.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/CaFinishRequest"}
      responses:
        "200":
          description: The phase has ended.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/CaAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/ca/rotate:
    post:
      operationId: rotateAuthority
      tags: [certificates]
      summary: Replace the certificate authority
      description: >-
        Starts a rotation, which completes by itself. Send the request to a node that has the key of
        the present authority.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The rotation has started.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/CaAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/tokens:
    get:
      operationId: listTokens
      tags: [certificates]
      summary: List join tokens
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The join tokens.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TokensAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: createToken
      tags: [certificates]
      summary: Create a join token
      description: >-
        A new host needs the token to join the cluster. The answer is the only one that contains the
        token. So this request refuses `Idempotency-Key`.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/TokenRequest"}
      responses:
        "201":
          description: The token is created.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TokenAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/tokens/{id}:
    parameters:
      - name: id
        in: path
        required: true
        description: The id of the token.
        schema: {type: string}
        example: k3v9
    delete:
      operationId: revokeToken
      tags: [certificates]
      summary: Revoke a join token
      description: If a host has used the token already, the state stays `used`.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The token cannot be used any more.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TokenView"}
        default: {$ref: "#/components/responses/Problem"}

  /healthz:
    get:
      operationId: getLiveness
      tags: [monitoring]
      summary: Check if the process answers
      x-access: anyone
      responses:
        "200":
          description: The process answers.
          content:
            text/plain:
              schema: {type: string}
        default: {$ref: "#/components/responses/Problem"}

  /readyz:
    get:
      operationId: getReadiness
      tags: [monitoring]
      summary: Check if the node is ready
      description: >-
        The node is ready if there is a leader and the node has caught up with it. Otherwise the
        status is 503.
      x-access: anyone
      responses:
        "200":
          description: The node is ready.
          content:
            text/plain:
              schema: {type: string}
        default: {$ref: "#/components/responses/Problem"}

  /metrics:
    get:
      operationId: getMetrics
      tags: [monitoring]
      summary: Read the metrics for Prometheus
      x-access: anyone
      responses:
        "200":
          description: The metrics in the OpenMetrics text format.
          content:
            application/openmetrics-text:
              schema: {type: string}
        default: {$ref: "#/components/responses/Problem"}

  /problems/{code}:
    get:
      operationId: getProblem
      tags: [monitoring]
      summary: Explain an error code
      description: Each problem document has the path of its explanation in `type`.
      x-access: anyone
      parameters:
        - name: code
          in: path
          required: true
          description: The code of the error, such as `lock_held`.
          schema: {type: string}
          example: lock_held
      responses:
        "200":
          description: What the error means, why it happens, and what to do.
          content:
            text/markdown:
              schema: {type: string}
        default: {$ref: "#/components/responses/Problem"}

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: >-
        The content of the file in the setting `http.token_file`. Only the loopback port requires
        the token. The header `Host` must be `localhost` or a loopback address with the port.
        Requests from web pages are refused.

  parameters:
    key:
      name: key
      in: path
      required: true
      description: The key. The key may contain slashes. Send each slash as it is or as `%2F`.
      schema: {type: string, minLength: 1, maxLength: 4096}
      example: config/port
    lease:
      name: lease
      in: path
      required: true
      description: The id of the lease.
      schema: {$ref: "#/components/schemas/HexId"}
    consistency:
      name: consistency
      in: query
      description: >-
        `linearizable` reads the newest state of the cluster. `local` reads the state of this node,
        which may be older, and needs no leader.
      schema:
        type: string
        enum: ["linearizable", "local"]
        default: linearizable
    min_revision:
      name: min_revision
      in: query
      description: Wait until this node has this revision.
      schema: {$ref: "#/components/schemas/Number"}
    limit:
      name: limit
      in: query
      description: The largest number of items on the page.
      schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
    start_after:
      name: start_after
      in: query
      description: Start after this name.
      schema: {type: string}
    timeout:
      name: timeout
      in: query
      description: >-
        The longest time that the request may take, from `1ms` to `10m`. Default: `5s`. For a
        stream, the longest time until the stream starts.
      schema: {$ref: "#/components/schemas/DurationText"}
    If-Match:
      name: If-Match
      in: header
      description: >-
        The revision that last changed the key, in double quotes. `"0"` means that the key does not
        exist. If another revision changed the key, the status is 412.
      schema: {type: string, pattern: "^\"[0-9]+\"$"}
      example: '"42"'
    If-None-Match:
      name: If-None-Match
      in: header
      description: >-
        `*` requires that the key does not exist. Otherwise the status is 412. Not together with
        `If-Match`.
      schema: {const: "*"}
    Idempotency-Key:
      name: Idempotency-Key
      in: header
      description: >-
        A text that identifies the request. If the same user repeats the request with the same text
        within 10 minutes, the daemon returns the first outcome and does not apply the request
        again.
      schema: {type: string, pattern: "^[!-~]{1,128}$"}

  headers:
    Quorumd-Revision:
      description: The store's revision that the answer reflects.
      schema: {type: integer}
      example: 42
    Quorumd-Epoch:
      description: The epoch that the revision belongs to. A restored backup starts a new epoch.
      schema: {type: integer}
      example: 1
    ETag:
      description: The revision that last changed the key, in double quotes.
      schema: {type: string}
      example: '"42"'
    Quorumd-Create-Revision:
      description: The revision that created the key.
      schema: {type: integer}
      example: 12
    Quorumd-Mod-Revision:
      description: The revision that last changed the key.
      schema: {type: integer}
      example: 42
    Quorumd-Version:
      description: Number of writes since the key was created.
      schema: {type: integer}
      example: 3
    Quorumd-Lease:
      description: The lease that the key is attached to. Absent if there is none.
      schema: {$ref: "#/components/schemas/HexId"}
      example: "1f"
    Cache-Control:
      description: Always `no-store`.
      schema: {type: string}
      example: no-store
    Retry-After:
      description: Seconds to wait before the next attempt. Only with status 429 and 503.
      schema: {type: integer}
      example: 1
    Allow:
      description: The methods of the path. Only with status 405.
      schema: {type: string}
      example: GET, HEAD

  responses:
    Problem:
      description: The request failed. The document says why (RFC 9457).
      headers:
        Retry-After: {$ref: "#/components/headers/Retry-After"}
        Allow: {$ref: "#/components/headers/Allow"}
      content:
        "application/problem+json":
          schema: {$ref: "#/components/schemas/Problem"}

  schemas:
    AccessAnswer:
      description: The answer to `GET /v1/access`.
      type: object
      required: [rules, sees_all_users]
      properties:
        rules:
          description: >-
            The present access rules: first the built-in ones, then the rules of the configuration
            file in its order.
          type: array
          items: {$ref: "#/components/schemas/AccessRuleView"}
        sees_all_users:
          description: >-
            True if the daemon can distinguish all users of the host. False if it runs in its own
            user namespace: rules never apply to users who are unknown there.
          type: boolean
      examples:
        - {
            "rules": [
              {
                "name": "app", "uids": [[1000, 1999]], "gids": [1000], "unit": "app.service",
                "cgroup": "/system.slice", "read": ["app/**"], "write": ["app/**"],
                "lock": ["app/*"], "campaign": ["app"], "admin": false
              }
            ],
            "sees_all_users": true
          }
    AccessCheckAnswer:
      description: The answer to `POST /v1/access/check`.
      type: object
      required: [allowed, rule, applies, subject]
      properties:
        allowed:
          description: >-
            True if a rule allows the request, and its name is not reserved for the daemons or for
            other nodes.
          type: boolean
        rule:
          description: The name of the first rule that allows the request. Null if there is none.
          type: [string, "null"]
        applies:
          description: The names of all rules that apply to the subject.
          type: array
          items: {type: string}
        subject:
          description: The process that was checked.
          $ref: "#/components/schemas/AccessSubject"
      examples:
        - {
            "allowed": true, "rule": "app", "applies": ["app"],
            "subject": {
              "uid": 1000, "gids": [1000], "cgroup": "/system.slice/app.service",
              "unit": "app.service"
            }
          }
    AccessCheckRequest:
      description: >-
        The body of `POST /v1/access/check`. Without `uid`, the check is about the caller.
      type: object
      required: [right]
      additionalProperties: false
      properties:
        right:
          description: The right to check.
          $ref: "#/components/schemas/AccessRight"
        name:
          description: The name of the key, lock or election. Absent for `admin`.
          type: [string, "null"]
        prefix:
          description: "With `read` or `write`: check all keys that begin with `name`."
          type: boolean
        uid:
          description: "The id of the user to check. Default: the caller."
          type: [integer, "null"]
          minimum: 0
          maximum: 4294967295
        gids:
          description: The ids of all groups of that user's process.
          type: array
          items: {type: integer, minimum: 0, maximum: 4294967295}
        cgroup:
          description: The control group of that user's process.
          type: [string, "null"]
        unit:
          description: >-
            The systemd unit of that user's process. Default: the unit that `cgroup` names.
          type: [string, "null"]
      examples:
        - {
            "right": "write", "name": "app/", "prefix": true, "uid": 1000, "gids": [1000],
            "cgroup": "/system.slice/app.service", "unit": "app.service"
          }
        - {"right": "admin"}
    AccessRight:
      description: |-
        A right that an access rule can grant.

        - `admin`: Administration of the cluster: members, leader, history, tokens and certificates.
        - `campaign`: Taking part in an election.
        - `lock`: Use of a lock or a barrier.
        - `read`: Reading a key.
        - `write`: Writing or deleting a key.
      type: string
      enum: [admin, campaign, lock, read, write]
      examples: ["write"]
    AccessRuleView:
      description: >-
        An access rule. It applies to a process that meets all its conditions: `uids`, `gids`,
        `unit` and `cgroup`.
      type: object
      required: [name, admin]
      properties:
        name:
          description: The name of the rule.
          type: string
        uids:
          description: >-
            Ranges of user ids, each with its first and last id. The user must be in all of these
            ranges.
          type: array
          items:
            type: array
            items: {type: integer}
            minItems: 2
            maxItems: 2
        gids:
          description: Ids of groups. The process must be in all of them.
          type: array
          items: {type: integer}
        unit:
          description: A pattern for the systemd unit of the process.
          type: string
        cgroup:
          description: A control group. The process must be in it or below it.
          type: string
        read:
          description: Patterns for keys that the process may read.
          type: array
          items: {type: string}
        write:
          description: Patterns for keys that the process may write.
          type: array
          items: {type: string}
        lock:
          description: Patterns for locks and barriers that the process may use.
          type: array
          items: {type: string}
        campaign:
          description: Patterns for elections in which the process may take part.
          type: array
          items: {type: string}
        admin:
          description: True if the process may administer the cluster.
          type: boolean
      examples:
        - {
            "name": "app", "uids": [[1000, 1999]], "gids": [1000], "unit": "app.service",
            "cgroup": "/system.slice", "read": ["app/**"], "write": ["app/**"], "lock": ["app/*"],
            "campaign": ["app"], "admin": false
          }
    AccessSubject:
      description: The properties of a process that access rules look at.
      type: object
      required: [uid, gids, cgroup, unit]
      properties:
        uid:
          description: The id of the user.
          type: integer
        gids:
          description: The ids of all groups of the process.
          type: array
          items: {type: integer}
        cgroup:
          description: The control group of the process. Null if unknown.
          type: [string, "null"]
        unit:
          description: The systemd unit of the process. Null if it has none.
          type: [string, "null"]
      examples:
        - {
            "uid": 1000, "gids": [1000], "cgroup": "/system.slice/app.service",
            "unit": "app.service"
          }
    AcquireRequest:
      description: The body of `POST /v1/locks/{name}`.
      type: object
      additionalProperties: false
      properties:
        lease:
          description: >-
            The id of an existing lease under which to hold the lock. Default: a new lease, which
            `ttl`, `bind` and `pid` describe.
          oneOf:
            - {$ref: "#/components/schemas/HexId"}
            - type: "null"
        ttl:
          description: "Time to live of the new lease, from `1s` to `24h`. Default: `10s`."
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        bind:
          description: >-
            Determines what keeps the new lease alive: `connection` or `process`. Default:
            `connection`.
          oneOf:
            - {$ref: "#/components/schemas/Bind"}
            - type: "null"
        pid:
          description: >-
            With `"bind": "process"`: the pid of the process. Default: the process that made the
            connection.
          type: [integer, "null"]
          minimum: 0
          maximum: 4294967295
        wait:
          description: >-
            The longest time to wait for the lock; `0s` does not wait. Default: no limit.
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        slots:
          description: >-
            Number of holders that the lock can have at once. All callers must pass the same number.
            Default: 1.
          type: [integer, "null"]
          minimum: 1
          maximum: 10000
        mode:
          description: "The mode in which to hold the lock. Default: `exclusive`."
          oneOf:
            - {$ref: "#/components/schemas/Mode"}
            - type: "null"
        info:
          description: A description for people, which others can read.
          type: [string, "null"]
      examples:
        - {
            "ttl": "10s", "bind": "process", "pid": 4711, "wait": "30s", "slots": 3,
            "mode": "exclusive", "info": "backup of db1"
          }
        - {"lease": "1f", "wait": "0s"}
    Applied:
      description: |-
        States if a failed write was applied.

        - `maybe`: The write may have been applied. Retry it with the same `Idempotency-Key`.
        - `no`: The write was certainly not applied.
        - `yes`: The write was certainly applied.
      type: string
      enum: [maybe, "no", "yes"]
      examples: ["no"]
    BarrierLeaveAnswer:
      description: The answer to `DELETE /v1/barriers/{name}`.
      type: object
      required: [place, revision]
      properties:
        place:
          description: The place that was removed.
          type: integer
        revision:
          description: The store's revision after the removal.
          type: integer
      examples:
        - {"place": 57, "revision": 61}
    BarrierMessage:
      description: A message to a participant that waits at a barrier.
      oneOf:
        - title: error
          description: >-
            The stream ends for this reason. This is the last message. With code
            `barrier_incomplete`, the barrier has certainly not released this participant.
          allOf:
            - {$ref: "#/components/schemas/Problem"}
            - type: object
              required: [state]
              properties:
                state: {const: error}
        - title: lost
          description: >-
            The participant has lost its place. This is the last message. The barrier may have
            released the other participants before.
          type: object
          required: [state, reason]
          properties:
            state: {const: lost}
            reason:
              description: The reason for the loss.
              type: string
        - title: ready
          description: >-
            All participants have arrived, and the barrier has opened for all of them. This is the
            last message.
          type: object
          required: [state, token, count, place]
          properties:
            state: {const: ready}
            token:
              description: >-
                The number of this opening. It is the same for all participants that the barrier
                released together, and greater for each later opening.
              type: integer
            count:
              description: Number of participants that the barrier released.
              type: integer
            place:
              description: The place that this participant had in the queue.
              type: integer
        - title: waiting
          description: The barrier waits for more participants. Repeated at least every 3 s.
          type: object
          required: [state, present, count, place, lease]
          properties:
            state: {const: waiting}
            present:
              description: Number of participants that have arrived, including this one.
              type: integer
            count:
              description: Number of participants that the barrier waits for.
              type: integer
            place:
              description: >-
                The place of this participant in the queue. A request can remove the participant by
                this number.
              type: integer
            lease:
              description: The id of the lease that the place belongs to.
              $ref: "#/components/schemas/HexId"
      examples:
        - {"state": "waiting", "present": 2, "count": 3, "place": 57, "lease": "1f"}
        - {"state": "ready", "token": 60, "count": 3, "place": 57}
        - {"state": "lost", "reason": "the lease could not be confirmed in time"}
        - {
            "state": "error", "title": "The barrier is not complete", "status": 409,
            "detail": "besides the caller, 1/3 participants arrived in time",
            "code": "barrier_incomplete", "applied": "no"
          }
    BarrierReadyAnswer:
      description: >-
        The only answer to a participant that waits under an existing lease, or binds its place to a
        process. It is sent when the barrier opens.
      type: object
      required: [token, count, place, lease, revision]
      properties:
        name:
          description: The name of the barrier.
          type: string
        name_base64:
          description: >-
            The same as `name`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        token:
          description: >-
            The number of this opening. It is the same for all participants that the barrier
            released together, and greater for each later opening.
          type: integer
        count:
          description: Number of participants that the barrier released.
          type: integer
        place:
          description: >-
            The place of this participant. It stays in the queue until it is removed or its lease
            ends.
          type: integer
        lease:
          description: The id of the lease that the place belongs to.
          $ref: "#/components/schemas/HexId"
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {"name": "start", "token": 60, "count": 3, "place": 57, "lease": "1f", "revision": 60}
        - {
            "name_base64": "/w==", "token": 61, "count": 3, "place": 58, "lease": "20",
            "revision": 61
          }
    BarrierRequest:
      description: The body of `POST /v1/barriers/{name}`.
      type: object
      required: [count]
      additionalProperties: false
      properties:
        count:
          description: >-
            Number of participants that the barrier waits for, from 1 to 1000. All participants must
            pass the same number.
          type: integer
          minimum: 1
          maximum: 1000
        lease:
          description: >-
            The id of an existing lease under which to wait. Default: a new lease, which `ttl`,
            `bind`, `pid` and `info` describe.
          oneOf:
            - {$ref: "#/components/schemas/HexId"}
            - type: "null"
        ttl:
          description: "Time to live of the new lease, from `1s` to `24h`. Default: `10s`."
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        bind:
          description: >-
            Determines what keeps the new lease alive: `connection` or `process`. Default:
            `connection`.
          oneOf:
            - {$ref: "#/components/schemas/Bind"}
            - type: "null"
        pid:
          description: >-
            With `"bind": "process"`: the pid of the process. Default: the process that made the
            connection.
          type: [integer, "null"]
          minimum: 0
          maximum: 4294967295
        wait:
          description: >-
            The longest time to wait for the other participants. With `0s`, the caller takes part
            only if it is the last one. Default: no limit.
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        info:
          description: A description for people, which others can read.
          type: [string, "null"]
      examples:
        - {
            "count": 3, "ttl": "10s", "bind": "process", "pid": 4711, "wait": "60s",
            "info": "worker 1"
          }
        - {"count": 3, "lease": "1f"}
    BarrierView:
      description: A barrier, as `GET /v1/barriers/{name}` and `GET /v1/barriers` return it.
      type: object
      required: [count, waiting, ready, revision]
      properties:
        name:
          description: The name of the barrier.
          type: string
        name_base64:
          description: >-
            The same as `name`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        count:
          description: >-
            Number of participants that the barrier waits for. Null if it has no participants.
          type: [integer, "null"]
        waiting:
          description: >-
            The participants that wait, in order of arrival. The `token` of each is its place.
          type: array
          items: {$ref: "#/components/schemas/Place"}
        ready:
          description: The participants that the barrier has released and that have not left yet.
          type: array
          items: {$ref: "#/components/schemas/Place"}
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "name": "start", "count": 3,
            "waiting": [
              {"token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000, "info": ""}
            ],
            "ready": [], "revision": 57
          }
        - {"name_base64": "/w==", "count": null, "waiting": [], "ready": [], "revision": 57}
    BarriersAnswer:
      description: The answer to `GET /v1/barriers`.
      type: object
      required: [barriers, more, revision]
      properties:
        barriers:
          description: The barriers of this page that have participants, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/BarrierView"}
        more:
          description: True if more barriers follow after the last one of this page.
          type: boolean
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "barriers": [
              {
                "name": "start", "count": 3,
                "waiting": [
                  {"token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000, "info": ""}
                ],
                "ready": [], "revision": 57
              }
            ],
            "more": false, "revision": 60
          }
    Bind:
      description: |-
        Determines what keeps a lease alive.

        - `connection`: The daemon keeps the lease alive until the connection that requested it
          closes.
        - `node`: The lease of a whole host, which its daemon keeps alive. Only answers contain this
          value.
        - `none`: The caller keeps the lease alive by sending keepalives.
        - `process`: The daemon keeps the lease alive until a process exits.
      type: string
      enum: [connection, node, none, process]
      examples: ["process"]
    CaAnswer:
      description: The answer to `GET /v1/ca`, `POST /v1/ca/rotate` and `POST /v1/ca/finish`.
      type: object
      required: [signers, members]
      properties:
        pin:
          description: >-
            The pin (hash of the public key) of the authority that signs certificates. Absent if
            unknown.
          type: string
        signers:
          description: The names of the voters that have the key of this authority.
          type: array
          items: {type: string}
        phase:
          description: >-
            The phase of the current rotation, which replaces the authority by a new one. Absent if
            there is none.
          $ref: "#/components/schemas/CaPhase"
        next_pin:
          description: >-
            The pin (hash of the public key) of the new authority. Absent if there is no rotation.
          type: string
        members:
          description: The certificates of all members, in order of the members' names.
          type: array
          items: {$ref: "#/components/schemas/CaMemberView"}
      examples:
        - {
            "pin": "sha256:3f1d...", "signers": ["n1", "n2"], "phase": "issue",
            "next_pin": "sha256:a90c...",
            "members": [
              {
                "name": "n1", "waits": false, "issuer": "sha256:a90c...",
                "not_after_ms": 1767225600000
              }
            ]
          }
    CaFinishRequest:
      description: The body of `POST /v1/ca/finish`.
      type: object
      additionalProperties: false
      properties:
        force:
          description: >-
            Must be true: end the current phase although some members have not completed it.
          type: boolean
      examples:
        - {"force": true}
    CaMemberView:
      description: The certificate of a member.
      type: object
      required: [name, waits]
      properties:
        name:
          description: The name of the member.
          type: string
        waits:
          description: True if the current phase of the rotation waits for this member.
          type: boolean
        issuer:
          description: >-
            The pin (hash of the public key) of the authority that signed the certificate. Absent if
            the member has not reported it.
          type: string
        not_after_ms:
          description: >-
            The time at which the certificate expires, in milliseconds since 1970. Absent if the
            member has not reported it.
          type: integer
      examples:
        - {"name": "n1", "waits": false, "issuer": "sha256:a90c...", "not_after_ms": 1767225600000}
    CaPhase:
      description: |-
        The phase of a rotation, which replaces the authority by a new one.

        - `issue`: Every member gets a certificate from the new authority.
        - `retire`: Every member stops trusting the old authority.
        - `trust`: Every member starts trusting the new authority too.
      type: string
      enum: [issue, retire, trust]
      examples: ["issue"]
    CampaignRequest:
      description: The body of `POST /v1/elections/{name}`.
      type: object
      additionalProperties: false
      properties:
        value:
          description: "The value that the candidate publishes. Default: empty."
          type: string
        value_base64:
          description: >-
            The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        lease:
          description: >-
            The id of an existing lease under which to campaign. Default: a new lease, which `ttl`,
            `bind`, `pid` and `info` describe.
          oneOf:
            - {$ref: "#/components/schemas/HexId"}
            - type: "null"
        ttl:
          description: "Time to live of the new lease, from `1s` to `24h`. Default: `10s`."
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        bind:
          description: >-
            Determines what keeps the new lease alive: `connection` or `process`. Default:
            `connection`.
          oneOf:
            - {$ref: "#/components/schemas/Bind"}
            - type: "null"
        pid:
          description: >-
            With `"bind": "process"`: the pid of the process. Default: the process that made the
            connection.
          type: [integer, "null"]
          minimum: 0
          maximum: 4294967295
        wait:
          description: >-
            The longest time to wait for leadership; `0s` does not wait. Default: no limit.
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        info:
          description: A description for people, which others can read.
          type: [string, "null"]
      examples:
        - {
            "value": "10.0.0.1:8080", "ttl": "10s", "bind": "process", "pid": 4711, "wait": "30s",
            "info": "web1"
          }
        - {"value_base64": "/w==", "lease": "1f"}
    CertificateView:
      description: A certificate that a node uses.
      type: object
      required: [own, subject, not_after_ms]
      properties:
        own:
          description: >-
            True for the certificate of the node, false for the certificate of a trusted authority.
          type: boolean
        subject:
          description: The subject of the certificate.
          type: string
        not_after_ms:
          description: When the certificate expires, in milliseconds since 1970.
          type: integer
      examples:
        - {"own": true, "subject": "spiffe://blue/node/n1", "not_after_ms": 1767225600000}
    ChangeDone:
      description: The result of a completed change of members.
      type: object
      required: [index, voters, learners, warnings]
      properties:
        index:
          description: The log index of the entry that set the new members.
          type: integer
        voters:
          description: The incarnation of each voter, by name.
          type: object
          additionalProperties: {$ref: "#/components/schemas/Incarnation"}
        learners:
          description: The incarnation of each learner, by name.
          type: object
          additionalProperties: {$ref: "#/components/schemas/Incarnation"}
        warnings:
          description: Advice for the operator, such as to use an odd number of voters.
          type: array
          items: {type: string}
      examples:
        - {"index": 14, "voters": {"n1": "4be1f0c27d3a9e55"}, "learners": {}, "warnings": []}
    ChangePhase:
      description: |-
        The phase of a change of members.

        - `catching_up`: The new voters receive the log. They get their votes when they have caught
          up.
        - `joint`: The new members are in force, but the change is not committed, or still needs a
          majority of the previous voters too.
      type: string
      enum: [catching_up, joint]
      examples: ["catching_up"]
    ClusterAnswer:
      description: The answer to `GET /v1/cluster`.
      type: object
      required: [node, members]
      properties:
        node:
          description: The name of the node that asked all members.
          type: string
        members:
          description: All members, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/ClusterMemberView"}
      examples:
        - {
            "node": "n1",
            "members": [
              {
                "name": "n2", "role": "learner", "address": "10.0.0.2:7400", "status": null,
                "error": "it did not answer in time", "clock_difference_ms": 0
              }
            ]
          }
    ClusterMemberView:
      description: One member in the answer to `GET /v1/cluster`.
      type: object
      required: [name, role, address, status, error, clock_difference_ms]
      properties:
        name:
          description: The name of the member.
          type: string
        role:
          description: The role of the member.
          $ref: "#/components/schemas/MemberRole"
        address:
          description: "The address at which other members connect to this one: `host:port`."
          type: string
        status:
          description: >-
            The member's own status. Null if the member did not answer. `members` is empty, `links`
            contains only broken connections, and `health` does not repeat them.
          oneOf:
            - {$ref: "#/components/schemas/StatusAnswer"}
            - {type: "null"}
        error:
          description: The reason why the member did not answer. Null if it answered.
          type: [string, "null"]
        clock_difference_ms:
          description: >-
            How far the clock of the member is ahead of the clock of the node that asked, in
            milliseconds. Negative if it is behind. 0 if the difference is not longer than the
            request.
          type: integer
      examples:
        - {
            "name": "n1", "role": "voter", "address": "10.0.0.1:7400",
            "status": {
              "node": "n1", "incarnation": "4be1f0c27d3a9e55", "cluster": "blue",
              "cluster_id": "5d2c91", "version": "0.1.0", "state": "member", "role": "leader",
              "leader": "n1", "term": 7, "commit_index": 90, "applied_index": 90,
              "revision": 42, "compact_revision": 1, "epoch": 1, "format": 1, "ready": true,
              "uptime_ms": 60000, "leases": 3, "bound_processes": 1, "digest": "8f03b1c2",
              "pending": 0, "members": [], "links": [], "snapshots": [], "health": [],
              "notes": [],
              "storage": {
                "data_dir": "/var/lib/quorumd", "raft_bytes": 1048576, "state_bytes": 2097152,
                "free_bytes": 21474836480, "reserve_bytes": 268435456, "live_bytes": 40960,
                "history_bytes": 81920, "log_bytes": 65536, "last_write_ms": 2
              },
              "certificates": [], "time_ms": 1767139200000
            },
            "error": null, "clock_difference_ms": 0
          }
        - {
            "name": "n2", "role": "learner", "address": "10.0.0.2:7400", "status": null,
            "error": "it did not answer in time", "clock_difference_ms": 0
          }
    Code:
      description: |-
        The kind of an error, with the HTTP status that it has.

        - `barrier_incomplete`: 409: too few participants arrived at the barrier in time.
        - `compacted`: 410: the history no longer contains the revision, or the revision belongs to
          another epoch.
        - `conflict`: 409: the request contradicts the present state, or another change is in
          progress.
        - `forbidden`: 403: the access rules or the cluster do not allow this request.
        - `invalid_request`: 400: the request is malformed. `detail` names the field or parameter.
        - `key_not_found`: 404: the key does not exist.
        - `lagged`: The last message of a stream: the reader was too slow.
        - `lease_not_found`: 404: the lease has ended or never existed.
        - `lock_held`: 409: others hold the lock.
        - `lock_not_held`: 404: no place in the queue has this token.
        - `method_not_allowed`: 405: the path exists, but not with this method.
        - `no_leader`: 503: there is no leader. The request was not applied.
        - `no_such_route`: 404: the path does not exist.
        - `not_ready`: 503: the node is starting or has not caught up yet. The request was not
          applied.
        - `outcome_unknown`: 504: the write may or may not have been applied.
        - `precondition_failed`: 412: a precondition does not hold, such as `If-Match`.
        - `quota_exceeded`: 507: the store has reached its quota.
        - `shutting_down`: 503, or the last message of a stream: the daemon is stopping.
        - `timeout`: 504: the request was not confirmed in time.
        - `too_large`: 413: the request exceeds a size limit, which `detail` names.
        - `too_many_requests`: 429: too many connections, requests or other items. `detail` names
          the limit.
        - `unavailable`: 503: the request was not applied, for the reason in `detail`.
      type: string
      enum: [
        barrier_incomplete, compacted, conflict, forbidden, invalid_request, key_not_found, lagged,
        lease_not_found, lock_held, lock_not_held, method_not_allowed, no_leader, no_such_route,
        not_ready, outcome_unknown, precondition_failed, quota_exceeded, shutting_down, timeout,
        too_large, too_many_requests, unavailable
      ]
      examples: ["precondition_failed"]
    CompactAnswer:
      description: The answer to `POST /v1/compact`.
      type: object
      required: [compact_revision, revision]
      properties:
        compact_revision:
          description: The oldest revision that can still be read.
          type: integer
        revision:
          description: The store's newest revision.
          type: integer
      examples:
        - {"compact_revision": 40, "revision": 43}
    CompactRequest:
      description: The body of `POST /v1/compact`.
      type: object
      required: [revision]
      additionalProperties: false
      properties:
        revision:
          description: The oldest revision that stays readable. The history before it is deleted.
          type: integer
          minimum: 0
          maximum: 18446744073709551615
      examples:
        - {"revision": 40}
    Compare:
      description: >-
        A condition: a field of a key, compared with a value. The stored value is the left operand.
      type: object
      required: [field, op]
      additionalProperties: false
      properties:
        key:
          description: The key whose field is compared.
          type: string
        key_base64:
          description: >-
            The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        field:
          description: The field of the key that is compared.
          $ref: "#/components/schemas/Field"
        op:
          description: The comparison operator.
          $ref: "#/components/schemas/CompareOp"
        value:
          description: >-
            The right operand: a number for revisions and `version`, the id of a lease as a string
            for `lease`, and a string for `value`.
          type: [string, integer]
          minimum: 0
          maximum: 18446744073709551615
        value_base64:
          description: >-
            The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
      examples:
        - {"key": "config/port", "field": "mod_revision", "op": "==", "value": 42}
        - {"key": "config/port", "field": "lease", "op": "!=", "value": "0"}
        - {"key_base64": "/w==", "field": "value", "op": "==", "value_base64": "/wA="}
    CompareOp:
      description: |-
        A comparison operator. The stored value is its left operand.

        - `==`: The stored value is equal.
        - `>`: The stored value is greater.
        - `<`: The stored value is less.
        - `!=`: The stored value is different.
      type: string
      enum: ["==", ">", "<", "!="]
      examples: ["=="]
    DeleteAnswer:
      description: The answer to a deletion of a key or a prefix.
      type: object
      required: [deleted, revision]
      properties:
        deleted:
          description: Number of keys that were deleted.
          type: integer
        revision:
          description: The store's revision after the deletion.
          type: integer
      examples:
        - {"deleted": 1, "revision": 43}
    DurationText:
      description: >-
        A duration: whole numbers with the units `d`, `h`, `m`, `s` and `ms`, from the longest unit
        to the shortest, such as `10s`, `250ms` or `1m30s`. The spellings of systemd.time(7), such
        as `1min`, work too.
      type: string
      examples:
        - "10s"
        - "250ms"
        - "90s"
    ElectionMessage:
      description: A message of `GET /v1/elections/{name}?watch=true`.
      oneOf:
        - title: error
          description: The stream ends for this reason. This is the last message.
          allOf:
            - {$ref: "#/components/schemas/Problem"}
            - type: object
              required: [type]
              properties:
                type: {const: error}
        - title: leader
          description: >-
            The leader, or the value that it publishes, has changed. The first message is the
            present leader.
          type: object
          required: [type, leader, revision]
          properties:
            type: {const: leader}
            leader:
              description: >-
                The place of the leader, with the value that it publishes. Null if there is no
                leader.
              oneOf:
                - {$ref: "#/components/schemas/Place"}
                - type: "null"
            revision:
              description: The store's revision that this message reflects.
              type: integer
        - title: progress
          description: Nothing has changed. The message shows that the stream is alive.
          type: object
          required: [type, revision]
          properties:
            type: {const: progress}
            revision:
              description: The revision up to which the stream is complete.
              type: integer
      examples:
        - {
            "type": "leader",
            "leader": {
              "value": "10.0.0.1:8080", "token": 57, "lease": "1f", "node": "n1", "pid": 4711,
              "uid": 1000, "info": ""
            },
            "revision": 57
          }
        - {"type": "progress", "revision": 60}
        - {
            "type": "error", "title": "Shutting down", "status": 503,
            "detail": "this daemon is stopping: resume later, or on another node",
            "code": "shutting_down"
          }
    ElectionView:
      description: An election, as `GET /v1/elections/{name}` and `GET /v1/elections` return it.
      type: object
      required: [leader, candidates, revision]
      properties:
        name:
          description: The name of the election.
          type: string
        name_base64:
          description: >-
            The same as `name`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        leader:
          description: >-
            The place of the leader, with the value that it publishes. Null if there is no leader.
          oneOf:
            - {$ref: "#/components/schemas/Place"}
            - type: "null"
        candidates:
          description: The places of the other candidates, in the order in which they will lead.
          type: array
          items: {$ref: "#/components/schemas/Place"}
        history:
          description: >-
            The last leaders before the present one, newest first. Absent in `GET /v1/elections`.
          type: array
          items: {$ref: "#/components/schemas/PastHolder"}
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "name": "web",
            "leader": {
              "value": "10.0.0.1:8080", "token": 57, "lease": "1f", "node": "n1", "pid": 4711,
              "uid": 1000, "info": ""
            },
            "candidates": [],
            "history": [
              {
                "token": 55, "node": "n2", "pid": 4123, "uid": 1000, "info": "",
                "since_ms": 1766350000000, "until_ms": 1766361600000, "end": "node_lost"
              }
            ],
            "revision": 60
          }
        - {"name_base64": "/w==", "leader": null, "candidates": [], "revision": 60}
    ElectionsAnswer:
      description: The answer to `GET /v1/elections`.
      type: object
      required: [elections, more, revision]
      properties:
        elections:
          description: The elections of this page that have a leader, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/ElectionView"}
        more:
          description: True if more elections follow after the last one of this page.
          type: boolean
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "elections": [
              {
                "name": "web",
                "leader": {
                  "value": "10.0.0.1:8080", "token": 57, "lease": "1f", "node": "n1", "pid": 4711,
                  "uid": 1000, "info": ""
                },
                "candidates": [], "revision": 60
              }
            ],
            "more": false, "revision": 60
          }
    EndReason:
      description: |-
        The reason why a holder no longer holds.

        - `exited`: The process of the holder has exited, or its connection was closed.
        - `expired`: The holder has not renewed its lease.
        - `node_lost`: The node of the holder has not renewed the lease: it was down or
          disconnected.
        - `node_restarted`: The daemon was restarted while a connection held the place.
        - `released`: The holder has released the place.
        - `revoked`: Another user, or a user on another node, has ended it.
      type: string
      enum: [exited, expired, node_lost, node_restarted, released, revoked]
      examples: [released]
    Field:
      description: |-
        The field of a key that is compared. A key that does not exist has 0 in all number fields.

        - `create_revision`: The revision that created the key.
        - `lease`: The lease that the key is attached to; `"0"` if none.
        - `mod_revision`: The revision that last changed the key.
        - `value`: The value of the key. The condition never holds if the key does not exist.
        - `version`: Number of writes since the key was created.
      type: string
      enum: [create_revision, lease, mod_revision, value, version]
      examples: ["mod_revision"]
    GrantLeaseRequest:
      description: The body of `POST /v1/leases`.
      type: object
      additionalProperties: false
      properties:
        ttl:
          description: >-
            Time to live: the lease expires if it is not renewed for so long. From `1s` to `24h`;
            default `10s`.
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        bind:
          description: "Determines what keeps the lease alive. Default: `none`."
          oneOf:
            - {$ref: "#/components/schemas/Bind"}
            - type: "null"
        pid:
          description: >-
            With `"bind": "process"`: the pid of the process. Default: the process that made the
            connection.
          type: [integer, "null"]
          minimum: 0
          maximum: 4294967295
        info:
          description: A description for people, which others can read.
          type: [string, "null"]
      examples:
        - {"ttl": "10s", "bind": "process", "pid": 4711, "info": "backup of db1"}
    HealthNote:
      description: A problem, or a note, that an operator should know about.
      type: object
      required: [code, detail]
      properties:
        code:
          description: >-
            The kind of the problem: `access_empty`,
            `ca_expires`, `ca_missing`, `ca_on_learner`, `ca_outdated`,
            `ca_unusable`, `certificate_expires`, `change_waits`, `clock_behind`,
            `disk_full`, `disk_low`, `draining`,
            `key_exposed`, `leases_nearly_full`, `member_file`,
            `no_leader`, `not_ready`, `peer_unreachable`,
            `reload_failed`, `removed`, `snapshot_refused`, `starting`, `store_nearly_full` or
            `waiting_to_be_added`. The only kind of note is `members_differ`. Later versions may add
            more.
          type: string
        detail:
          description: A description for people, often with the command that helps.
          type: string
      examples:
        - {
            "code": "no_leader",
            "detail": "no leader is known: writes and linearizable reads wait, local reads work"
          }
    HeldAnswer:
      description: >-
        The only answer to a caller that acquires a lock or an election under an existing lease, or
        binds it to a process. It is sent when the place holds.
      type: object
      required: [token, lease, valid_for_ms, revision]
      properties:
        name:
          description: The name of the lock or election.
          type: string
        name_base64:
          description: >-
            The same as `name`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        token:
          description: The fencing token of the place. Every later holder has a greater one.
          type: integer
        lease:
          description: The id of the lease that the place belongs to.
          $ref: "#/components/schemas/HexId"
        valid_for_ms:
          description: >-
            Time in milliseconds, from this answer on, during which the caller may rely on its
            place.
          type: integer
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {"name": "backup", "token": 58, "lease": "20", "valid_for_ms": 9375, "revision": 60}
        - {"name_base64": "/w==", "token": 59, "lease": "21", "valid_for_ms": 9375, "revision": 61}
    HexId:
      description: >-
        The id of a lease or a cluster, or a hash: 1 to 16 lower-case hexadecimal digits.
      type: string
      pattern: "^[0-9a-f]{1,16}$"
      examples: ["1f"]
    Incarnation:
      description: "The identity of a node's data directory: 16 lower-case hexadecimal digits."
      type: string
      pattern: "^[0-9a-f]{16}$"
      examples: ["4be1f0c27d3a9e55"]
    KeepaliveAnswer:
      description: The answer to `POST /v1/leases/{id}/keepalive`.
      type: object
      required: [lease, ttl_ms, valid_for_ms]
      properties:
        lease:
          description: The id of the lease that was renewed.
          $ref: "#/components/schemas/HexId"
        ttl_ms:
          description: >-
            Time to live in milliseconds: the lease expires if it is not renewed for so long.
          type: integer
        valid_for_ms:
          description: >-
            Time in milliseconds, from this answer on, during which nobody else can acquire what the
            lease protects.
          type: integer
      examples:
        - {"lease": "1f", "ttl_ms": 10000, "valid_for_ms": 9375}
    KeyName:
      description: The name of a key in a list.
      type: object
      properties:
        key:
          description: The name of the key.
          type: string
        key_base64:
          description: >-
            The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
      examples:
        - {"key": "config/port"}
        - {"key_base64": "/w=="}
    LeaderAnswer:
      description: The answer to `POST /v1/leader`.
      type: object
      required: [leader, term]
      properties:
        leader:
          description: The name of the new leader.
          type: string
        term:
          description: The term of the new leader.
          type: integer
      examples:
        - {"leader": "n2", "term": 8}
    LeaderRequest:
      description: The body of `POST /v1/leader`.
      type: object
      additionalProperties: false
      properties:
        to:
          description: >-
            The name of the voter that will lead. Default: the voter that is best prepared.
          type: [string, "null"]
      examples:
        - {"to": "n2"}
    LeaseAnswer:
      description: The answer to `POST /v1/leases` with `bind` `none` or `process`.
      type: object
      required: [lease, ttl_ms, valid_for_ms, bind, revision]
      properties:
        lease:
          description: The id of the new lease.
          $ref: "#/components/schemas/HexId"
        ttl_ms:
          description: >-
            Time to live in milliseconds: the lease expires if it is not renewed for so long.
          type: integer
        valid_for_ms:
          description: >-
            Time in milliseconds, from this answer on, during which nobody else can acquire what the
            lease protects.
          type: integer
        bind:
          description: Determines what keeps the lease alive.
          $ref: "#/components/schemas/Bind"
        revision:
          description: The store's revision after the lease was granted.
          type: integer
      examples:
        - {"lease": "1f", "ttl_ms": 10000, "valid_for_ms": 9375, "bind": "none", "revision": 42}
    LeaseMessage:
      description: >-
        A message about the state of a lease. `GET /v1/leases/{id}/events` streams them, and so does
        `POST /v1/leases` with `"bind": "connection"`.
      type: object
      required: [state, lease, valid_for_ms]
      properties:
        state:
          description: The state of the lease.
          $ref: "#/components/schemas/LeaseState"
        lease:
          description: The id of the lease.
          $ref: "#/components/schemas/HexId"
        valid_for_ms:
          description: >-
            Time in milliseconds, from this message on, during which nobody else can acquire what
            the lease protects. 0 if the state is `lost` or `error`, or if this node has promised
            nothing.
          type: integer
        ttl_ms:
          description: Time to live in milliseconds. Only in the first message after a grant.
          type: integer
        bind:
          description: >-
            Determines what keeps the lease alive. Only in the first message after a grant.
          $ref: "#/components/schemas/Bind"
        revision:
          description: >-
            The store's revision after the grant. Only in the first message after a grant.
          type: integer
        reason:
          description: The reason for the state, unless the lease is simply active.
          type: string
      examples:
        - {
            "state": "active", "lease": "1f", "valid_for_ms": 9375, "ttl_ms": 10000,
            "bind": "connection", "revision": 42
          }
        - {
            "state": "at_risk", "lease": "1f", "valid_for_ms": 4700,
            "reason": "a confirmation of the lease is overdue"
          }
        - {
            "state": "lost", "lease": "1f", "valid_for_ms": 0,
            "reason": "the lease could not be confirmed in time"
          }
    LeaseState:
      description: |-
        The state of a lease.

        - `active`: The lease is valid.
        - `at_risk`: The lease is valid, but its renewal is overdue.
        - `error`: The stream ends for another reason, such as a stop of the daemon. The lease goes
          on, unless it is bound to this connection.
        - `lost`: The holder must not rely on the lease any more. This is the last message.
      type: string
      enum: [active, at_risk, error, lost]
      examples: ["active"]
    LeaseView:
      description: A lease, as `GET /v1/leases/{id}` and `GET /v1/leases` return it.
      type: object
      required: [lease, ttl_ms, remaining_ms, valid_for_ms, bind, node, pid, uid, info, keys]
      properties:
        lease:
          description: The id of the lease.
          $ref: "#/components/schemas/HexId"
        ttl_ms:
          description: >-
            Time to live in milliseconds: the lease expires if it is not renewed for so long.
          type: integer
        remaining_ms:
          description: >-
            Time in milliseconds until the lease expires if it is not renewed. Null if this node has
            promised nothing about the lease, or if the promise has ended.
          type: [integer, "null"]
        valid_for_ms:
          description: >-
            Time in milliseconds during which this node promises that nobody else can acquire what
            the lease protects. 0 if the promise has ended, null if this node has promised nothing.
          type: [integer, "null"]
        bind:
          description: Determines what keeps the lease alive.
          $ref: "#/components/schemas/Bind"
        node:
          description: >-
            The name of the node through which the lease was granted. Null if that node is no longer
            a member.
          type: [string, "null"]
        pid:
          description: >-
            The pid of the process that the lease is bound to, or else of the process that requested
            it. Null if unknown.
          type: [integer, "null"]
        uid:
          description: The id of the user who requested the lease.
          type: integer
        info:
          description: A description for people.
          type: string
        keys:
          description: >-
            The keys that are attached to the lease and deleted when it ends. Empty in lists.
          type: array
          items: {$ref: "#/components/schemas/KeyName"}
      examples:
        - {
            "lease": "1f", "ttl_ms": 10000, "remaining_ms": 8000, "valid_for_ms": 7375,
            "bind": "process", "node": "n1", "pid": 4711, "uid": 1000, "info": "backup of db1",
            "keys": [{"key": "config/port"}]
          }
    LeasesAnswer:
      description: The answer to `GET /v1/leases`.
      type: object
      required: [leases, more, revision]
      properties:
        leases:
          description: The leases of this page, in order of their ids, without their keys.
          type: array
          items: {$ref: "#/components/schemas/LeaseView"}
        more:
          description: True if more leases follow after the last one of this page.
          type: boolean
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "leases": [
              {
                "lease": "1f", "ttl_ms": 10000, "remaining_ms": 8000, "valid_for_ms": 7375,
                "bind": "process", "node": "n1", "pid": 4711, "uid": 1000, "info": "backup of db1",
                "keys": []
              }
            ],
            "more": false, "revision": 60
          }
    LinkView:
      description: The connection from this node to another member.
      type: object
      required: [name, connected, last_error]
      properties:
        name:
          description: The name of the other member.
          type: string
        connected:
          description: True if the connection is open.
          type: boolean
        last_error:
          description: The last error of the connection. Null if there was none.
          type: [string, "null"]
      examples:
        - {"name": "n2", "connected": false, "last_error": "connection refused"}
    ListAnswer:
      description: The answer to `GET /v1/kv?prefix=`.
      type: object
      required: [revision, count, keys, more]
      properties:
        revision:
          description: >-
            The revision that was read. Pass it as `revision` to read the next page of the same
            state.
          type: integer
        count:
          description: >-
            Number of keys on this page. With `count_only`: number of all keys that have the prefix.
          type: integer
        keys:
          description: The keys of this page, in byte order. Empty with `count_only`.
          type: array
          items: {$ref: "#/components/schemas/Record"}
        more:
          description: True if more keys follow after the last one of this page.
          type: boolean
      examples:
        - {
            "revision": 42, "count": 1,
            "keys": [
              {
                "key": "config/port", "value": "8080", "create_revision": 12, "mod_revision": 42,
                "version": 3, "lease": null
              }
            ],
            "more": false
          }
    LockView:
      description: A lock, as `GET /v1/locks/{name}` and `GET /v1/locks` return it.
      type: object
      required: [slots, holders, waiters, revision]
      properties:
        name:
          description: The name of the lock.
          type: string
        name_base64:
          description: >-
            The same as `name`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        slots:
          description: Number of holders that the lock can have at once. 1 if nobody holds or waits.
          type: integer
        holders:
          description: The places that hold the lock, oldest first.
          type: array
          items: {$ref: "#/components/schemas/Place"}
        waiters:
          description: The places that wait for the lock, in the order in which they will hold it.
          type: array
          items: {$ref: "#/components/schemas/Place"}
        history:
          description: >-
            The last holders before the present ones, newest first. Absent in `GET /v1/locks`.
          type: array
          items: {$ref: "#/components/schemas/PastHolder"}
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "name": "backup", "slots": 1,
            "holders": [
              {
                "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
                "info": "backup of db1", "mode": "exclusive"
              }
            ],
            "waiters": [],
            "history": [
              {
                "token": 55, "node": "n2", "pid": 4123, "uid": 1000, "info": "",
                "since_ms": 1766350000000, "until_ms": 1766361600000, "end": "node_lost"
              }
            ],
            "revision": 60
          }
        - {"name_base64": "/w==", "slots": 1, "holders": [], "waiters": [], "revision": 60}
    LocksAnswer:
      description: The answer to `GET /v1/locks`.
      type: object
      required: [locks, more, revision]
      properties:
        locks:
          description: >-
            The locks of this page that somebody holds or waits for, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/LockView"}
        more:
          description: True if more locks follow after the last one of this page.
          type: boolean
        revision:
          description: The store's revision that this answer reflects.
          type: integer
      examples:
        - {
            "locks": [
              {
                "name": "backup", "slots": 1,
                "holders": [
                  {
                    "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
                    "info": "backup of db1", "mode": "exclusive"
                  }
                ],
                "waiters": [], "revision": 60
              }
            ],
            "more": false, "revision": 60
          }
    MemberAddress:
      description: The name and the address of a node.
      type: object
      required: [name, address]
      additionalProperties: false
      properties:
        name:
          description: The name of the node, as in its certificate.
          type: string
        address:
          description: "The address at which other members connect to the node: `host:port`."
          type: string
      examples:
        - {"name": "n4", "address": "10.0.0.4:7400"}
    MemberRole:
      description: |-
        The role of a member.

        - `learner`: The member receives the log but does not vote.
        - `voter`: The member votes.
      type: string
      enum: [learner, voter]
      examples: ["voter"]
    MemberView:
      description: A member of the cluster.
      type: object
      required: [name, incarnation, role, address, leader]
      properties:
        name:
          description: >-
            The name of the member. While a member is being replaced, the old and the new one have
            the same name.
          type: string
        incarnation:
          description: "The incarnation of the member: the identity of its data directory."
          $ref: "#/components/schemas/Incarnation"
        role:
          description: The role of the member.
          $ref: "#/components/schemas/MemberRole"
        address:
          description: "The address at which other members connect to this one: `host:port`."
          type: string
        leader:
          description: True if this member is the leader.
          type: boolean
        becomes:
          description: >-
            The role that the member will have after the current change. Absent if its role does not
            change.
          $ref: "#/components/schemas/RoleAfterChange"
        matched_index:
          description: >-
            The last log index that is known to be durable on this member. Only in the answer of the
            leader.
          type: integer
        active:
          description: >-
            True if the member answered the leader recently. Only in the answer of the leader.
          type: boolean
      examples:
        - {
            "name": "n1", "incarnation": "4be1f0c27d3a9e55", "role": "voter",
            "address": "10.0.0.1:7400", "leader": true, "matched_index": 90, "active": true
          }
        - {
            "name": "n2", "incarnation": "91d0c3b27e5f4a68", "role": "learner",
            "address": "10.0.0.2:7400", "leader": false, "becomes": "voter"
          }
    MembersAnswer:
      description: The answer to `GET /v1/members`.
      type: object
      required: [members, joint, index, revision]
      properties:
        members:
          description: The members, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/MemberView"}
        joint:
          description: True while decisions need a majority of both the previous and the new voters.
          type: boolean
        phase:
          description: The phase of the current change. Absent if there is none.
          $ref: "#/components/schemas/ChangePhase"
        newcomers:
          description: The members that will vote but do not yet. Only in the answer of the leader.
          type: array
          items: {$ref: "#/components/schemas/NewcomerView"}
        index:
          description: The log index of the entry that set these members.
          type: integer
        revision:
          description: The store's revision.
          type: integer
      examples:
        - {
            "members": [
              {
                "name": "n1", "incarnation": "4be1f0c27d3a9e55", "role": "voter",
                "address": "10.0.0.1:7400", "leader": true, "matched_index": 90, "active": true
              }
            ],
            "joint": false, "phase": "catching_up",
            "newcomers": [
              {
                "name": "n4", "incarnation": "07c1d2aa90b3e4f8", "connected": true,
                "matched_index": 40, "last_index": 90, "snapshot": false, "caught_up": false
              }
            ],
            "index": 12, "revision": 42
          }
    MembersMessage:
      description: A message about the progress of `PUT /v1/members`.
      oneOf:
        - title: catching_up
          description: >-
            The new voters receive the log. They get their votes when they have caught up.
          type: object
          required: [state, index, members]
          properties:
            state: {const: catching_up}
            index:
              description: The log index of the entry that set the present members.
              type: integer
            members:
              description: The progress of each new voter.
              type: array
              items: {$ref: "#/components/schemas/NewcomerView"}
            waits:
              description: >-
                The condition that the change waits for, with advice. Absent if no operator has to
                act.
              type: string
        - title: done
          description: The change is complete. This is the last message.
          allOf:
            - {$ref: "#/components/schemas/ChangeDone"}
            - type: object
              required: [state]
              properties:
                state: {const: done}
        - title: error
          description: The change failed, or its outcome is unknown. This is the last message.
          allOf:
            - {$ref: "#/components/schemas/Problem"}
            - type: object
              required: [state]
              properties:
                state: {const: error}
        - title: joint
          description: >-
            The new members are in force, but the change is not committed, or still needs a majority
            of the previous voters too.
          type: object
          required: [state, index]
          properties:
            state: {const: joint}
            index:
              description: The log index of the entry that set the present members.
              type: integer
            waits:
              description: >-
                The condition that the change waits for, with advice. Absent if no operator has to
                act.
              type: string
      examples:
        - {
            "state": "catching_up", "index": 12,
            "members": [
              {
                "name": "n4", "incarnation": "07c1d2aa90b3e4f8", "connected": true,
                "matched_index": 40, "last_index": 90, "snapshot": false, "caught_up": false
              }
            ],
            "waits": "the leader gets no answer from these new voters: n4"
          }
        - {"state": "joint", "index": 13}
        - {
            "state": "done", "index": 14, "voters": {"n1": "4be1f0c27d3a9e55"}, "learners": {},
            "warnings": []
          }
        - {
            "state": "error", "title": "Shutting down", "status": 503,
            "detail": "this daemon is stopping: resume later, or on another node",
            "code": "shutting_down"
          }
    MembersRequest:
      description: "The body of `PUT /v1/members`: all members to have after the change."
      type: object
      additionalProperties: false
      properties:
        voters:
          description: All members that will vote.
          type: array
          items: {$ref: "#/components/schemas/WantedMember"}
        learners:
          description: All members that will receive the log but not vote.
          type: array
          items: {$ref: "#/components/schemas/WantedMember"}
        index:
          description: >-
            The `index` of the members that the request is based on. The request fails if they have
            changed since then. Default: the present members.
          type: [integer, "null"]
          minimum: 0
          maximum: 18446744073709551615
        force:
          description: >-
            Change the members even if too few of the new voters answer to commit anything
            afterwards.
          type: boolean
        supersede:
          description: Replace a current change whose new voters have not caught up yet.
          type: boolean
      examples:
        - {
            "voters": ["n1", "n2", {"name": "n4", "address": "10.0.0.4:7400"}], "learners": ["n3"],
            "index": 12, "force": false, "supersede": false
          }
    Mode:
      description: |-
        The mode in which a lock is held.

        - `exclusive`: The lock has only as many holders as slots, usually one.
        - `shared`: Any number of shared holders can hold the lock together.
      type: string
      enum: [exclusive, shared]
      examples: ["exclusive"]
    NewcomerView:
      description: The progress of a member that will vote but does not yet.
      type: object
      required: [name, incarnation, connected, matched_index, last_index, snapshot, caught_up]
      properties:
        name:
          description: The name of the member.
          type: string
        incarnation:
          description: "The incarnation of the member: the identity of its data directory."
          $ref: "#/components/schemas/Incarnation"
        connected:
          description: True if the member answers the leader.
          type: boolean
        matched_index:
          description: The last log index that is known to be durable on this member.
          type: integer
        last_index:
          description: The last log index of the leader.
          type: integer
        snapshot:
          description: >-
            True if the member needs a snapshot of the state before it can receive the log.
          type: boolean
        caught_up:
          description: True if the member has caught up with the log, so that it may vote.
          type: boolean
      examples:
        - {
            "name": "n4", "incarnation": "07c1d2aa90b3e4f8", "connected": true, "matched_index": 40,
            "last_index": 90, "snapshot": false, "caught_up": false
          }
    NodeRole:
      description: |-
        The role of a node in consensus.

        - `candidate`: The node requests votes in order to become the leader.
        - `follower`: The node follows a leader, or waits for one.
        - `leader`: The node is the leader.
        - `learner`: The node receives the log but does not vote.
        - `none`: The node has no role yet: it is starting, or waits to be added to the cluster.
        - `pre_candidate`: The node asks the other voters whether they would vote for it. Its term
          has not changed yet.
      type: string
      enum: [candidate, follower, leader, learner, none, pre_candidate]
      examples: ["leader"]
    NodeState:
      description: |-
        The relation of a node to its cluster.

        - `member`: The node is a member.
        - `removed`: The node was removed from the cluster. The process still runs but serves no
          requests.
        - `starting`: The node loads its files, or waits for the other members of the first start of
          the cluster.
        - `waiting_to_be_added`: The cluster does not know the node. An operator must add it.
      type: string
      enum: [member, removed, starting, waiting_to_be_added]
      examples: ["member"]
    Number:
      description: "A revision, a token or another number: decimal digits only."
      type: integer
      minimum: 0
      maximum: 18446744073709551615
      examples: [42]
    PastHolder:
      description: The time in which somebody held a lock or led an election. It has ended.
      type: object
      required: [token, node, pid, uid, info, since_ms, until_ms, end]
      properties:
        token:
          description: The fencing token of the holder.
          type: integer
        node:
          description: >-
            The name of the node through which the lease was granted. Null if that node is no longer
            a member.
          type: [string, "null"]
        pid:
          description: >-
            The pid of the process that the lease was bound to, or else of the process that
            requested it. Null if unknown.
          type: [integer, "null"]
        uid:
          description: The id of the user who requested the lease.
          type: integer
        info:
          description: A description for people.
          type: string
        since_ms:
          description: When the holder began to hold, in milliseconds since 1970.
          type: integer
        until_ms:
          description: When the holder ceased to hold, in milliseconds since 1970.
          type: integer
        end:
          description: The reason of the end.
          $ref: "#/components/schemas/EndReason"
        revoked_by:
          description: Who ended it. Present only with the reason `revoked`.
          $ref: "#/components/schemas/Revoker"
      examples:
        - {
            "token": 55, "node": "n2", "pid": 4123, "uid": 1000, "info": "backup of db1",
            "since_ms": 1766350000000, "until_ms": 1766361600000, "end": "revoked",
            "revoked_by": {"node": "n1", "uid": 0}
          }
    Place:
      description: A place in the queue of a lock, an election or a barrier.
      type: object
      required: [token, lease, node, pid, uid, info]
      properties:
        token:
          description: >-
            The fencing token of the place. Every later place in the queue has a greater one.
          type: integer
        lease:
          description: The id of the lease that the place belongs to. The place ends with it.
          $ref: "#/components/schemas/HexId"
        node:
          description: >-
            The name of the node through which the lease was granted. Null if that node is no longer
            a member.
          type: [string, "null"]
        pid:
          description: >-
            The pid of the process that the lease is bound to, or else of the process that requested
            it. Null if unknown.
          type: [integer, "null"]
        uid:
          description: The id of the user who requested the lease. Null if the lease has ended.
          type: [integer, "null"]
        info:
          description: A description for people.
          type: string
        mode:
          description: The mode in which a lock is held. Absent in other queues.
          $ref: "#/components/schemas/Mode"
        value:
          description: The value that a candidate of an election publishes. Absent in other queues.
          type: string
        value_base64:
          description: >-
            The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        since_ms:
          description: >-
            When the place began to hold, in milliseconds since 1970. Absent while it waits, for
            shared places, and in barriers.
          type: integer
      examples:
        - {
            "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
            "info": "backup of db1", "mode": "exclusive", "since_ms": 1766361600000
          }
        - {
            "value": "10.0.0.1:8080", "token": 57, "lease": "1f", "node": "n1", "pid": 4711,
            "uid": 1000, "info": ""
          }
        - {
            "value_base64": "/w==", "token": 60, "lease": "20", "node": null, "pid": null,
            "uid": null, "info": ""
          }
    PlaceMessage:
      description: A message to a caller that waits for a lock or an election, or holds it.
      oneOf:
        - title: at_risk
          description: The place still holds, but the renewal of its lease is overdue.
          type: object
          required: [state, token, lease, valid_for_ms]
          properties:
            state: {const: at_risk}
            token:
              description: The fencing token of the place.
              type: integer
            lease:
              description: The id of the lease.
              $ref: "#/components/schemas/HexId"
            valid_for_ms:
              description: >-
                Time in milliseconds, from this message on, during which the caller may rely on its
                place.
              type: integer
            reason:
              description: The reason why the lease is at risk.
              type: string
        - title: error
          description: >-
            The stream ends for this reason. This is the last message. A place under an existing
            lease may still hold, for example if the daemon stops.
          allOf:
            - {$ref: "#/components/schemas/Problem"}
            - type: object
              required: [state]
              properties:
                state: {const: error}
        - title: held
          description: >-
            The lock is held. The message is repeated with a new `valid_for_ms` as long as that is
            true.
          type: object
          required: [state, token, lease, valid_for_ms, revision]
          properties:
            state: {const: held}
            token:
              description: The fencing token of the place. Every later holder has a greater one.
              type: integer
            lease:
              description: The id of the lease.
              $ref: "#/components/schemas/HexId"
            valid_for_ms:
              description: >-
                Time in milliseconds, from this message on, during which the caller may rely on its
                place.
              type: integer
            revision:
              description: The store's revision that this message reflects.
              type: integer
        - title: leader
          description: >-
            The election is won. The message is repeated with a new `valid_for_ms` as long as that
            is true.
          type: object
          required: [state, token, lease, valid_for_ms, revision]
          properties:
            state: {const: leader}
            token:
              description: The fencing token of the place. Every later leader has a greater one.
              type: integer
            lease:
              description: The id of the lease.
              $ref: "#/components/schemas/HexId"
            valid_for_ms:
              description: >-
                Time in milliseconds, from this message on, during which the caller may rely on its
                place.
              type: integer
            revision:
              description: The store's revision that this message reflects.
              type: integer
        - title: lost
          description: >-
            The caller no longer holds the lock or leads the election. This is the last message.
          type: object
          required: [state, reason]
          properties:
            state: {const: lost}
            reason:
              description: The reason for the loss.
              type: string
        - title: waiting
          description: The place waits in the queue. Repeated at least every 3 s.
          type: object
          required: [state, position, token, lease, holders]
          properties:
            state: {const: waiting}
            position:
              description: >-
                Number of places that must leave the queue before this one holds; at least 1.
              type: integer
            token:
              description: The token of the place. It is the fencing token once the place holds.
              type: integer
            lease:
              description: The id of the lease that the place belongs to.
              $ref: "#/components/schemas/HexId"
            holders:
              description: The places that hold now.
              type: array
              items: {$ref: "#/components/schemas/Place"}
      examples:
        - {
            "state": "waiting", "position": 2, "token": 58, "lease": "20",
            "holders": [
              {
                "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
                "info": "backup of db1", "mode": "exclusive"
              }
            ]
          }
        - {"state": "held", "token": 58, "lease": "20", "valid_for_ms": 9375, "revision": 60}
        - {"state": "leader", "token": 58, "lease": "20", "valid_for_ms": 9375, "revision": 60}
        - {
            "state": "at_risk", "token": 58, "lease": "20", "valid_for_ms": 4700,
            "reason": "a confirmation of the lease is overdue"
          }
        - {"state": "lost", "reason": "the lease could not be confirmed in time"}
        - {
            "state": "error", "title": "Held by others", "status": 409,
            "detail": "another caller is the holder", "code": "lock_held", "applied": "no",
            "holders": [
              {
                "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
                "info": "backup of db1", "mode": "exclusive"
              }
            ]
          }
    Problem:
      description: A description of an error.
      type: object
      required: [title, status, detail, code]
      properties:
        type:
          description: >-
            `/problems/<code>`. In the last message of a stream, `type` is `error` or absent.
          type: string
        title:
          description: A short description of the code.
          type: string
        status:
          description: >-
            The HTTP status of the error. In a stream, the status of the response itself is a
            success.
          type: integer
        detail:
          description: "A description for people: what happened, why, and often what to do next."
          type: string
        code:
          description: The kind of the error, for programs.
          $ref: "#/components/schemas/Code"
        applied:
          description: States if the failed write was applied. Absent for reads.
          $ref: "#/components/schemas/Applied"
        compact_revision:
          description: "With code `compacted`: the oldest revision that can still be read."
          type: integer
        mod_revision:
          description: >-
            With code `precondition_failed`: the revision that last changed the key, or 0 if the key
            does not exist. Absent if the request was not about a key.
          type: integer
        revision:
          description: >-
            With code `lagged`: the last revision that was sent. With `key_not_found`: the revision
            that was read. With `compacted`: the store's newest revision, if known.
          type: integer
        holders:
          description: "With code `lock_held`: the places that hold the lock."
          type: array
          items: {$ref: "#/components/schemas/Place"}
        rule:
          description: >-
            With code `forbidden`: an access rule that applies to the caller but does not allow the
            request. Absent if no rule applies.
          type: string
      examples:
        - {
            "type": "/problems/precondition_failed", "title": "The precondition did not hold",
            "status": 412, "detail": "the key was last changed by revision 42",
            "code": "precondition_failed", "applied": "no", "mod_revision": 42
          }
        - {
            "type": "/problems/lock_held", "title": "Held by others", "status": 409,
            "detail": "another caller is the holder", "code": "lock_held", "applied": "no",
            "holders": [
              {
                "token": 57, "lease": "1f", "node": "n1", "pid": 4711, "uid": 1000,
                "info": "backup of db1", "mode": "exclusive"
              }
            ]
          }
        - {
            "type": "/problems/compacted", "title": "The revision cannot be read", "status": 410,
            "detail": "the oldest readable revision is 40", "code": "compacted",
            "compact_revision": 40, "revision": 43
          }
        - {
            "type": "/problems/forbidden", "title": "Not allowed", "status": 403,
            "detail": "no access rule allows this request", "code": "forbidden", "rule": "web"
          }
    PutAnswer:
      description: The answer to `PUT /v1/kv/{key}`.
      type: object
      required: [revision, create_revision, mod_revision, version]
      properties:
        key:
          description: The key that was set.
          type: string
        key_base64:
          description: >-
            The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        revision:
          description: The store's revision after this write.
          type: integer
        create_revision:
          description: The revision that created the key.
          type: integer
        mod_revision:
          description: The revision that last changed the key, which is this write.
          type: integer
        version:
          description: Number of writes since the key was created; 1 if this write created it.
          type: integer
      examples:
        - {
            "key": "config/port", "revision": 42, "create_revision": 12, "mod_revision": 42,
            "version": 3
          }
        - {
            "key_base64": "/w==", "revision": 43, "create_revision": 43, "mod_revision": 43,
            "version": 1
          }
    Record:
      description: A key as it is at one revision.
      type: object
      required: [create_revision, mod_revision, version, lease]
      properties:
        key:
          description: The name of the key.
          type: string
        key_base64:
          description: >-
            The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        value:
          description: The value. Absent if only keys were requested.
          type: string
        value_base64:
          description: >-
            The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        create_revision:
          description: >-
            The revision that created the key. A key that was deleted and set again has a new one.
          type: integer
        mod_revision:
          description: The revision that last changed the key.
          type: integer
        version:
          description: Number of writes since the key was created; 1 after the first.
          type: integer
        lease:
          description: >-
            The lease that the key is attached to. The key is deleted when this lease ends. Null if
            none.
          oneOf:
            - {$ref: "#/components/schemas/HexId"}
            - type: "null"
      examples:
        - {
            "key": "config/port", "value": "8080", "create_revision": 12, "mod_revision": 42,
            "version": 3, "lease": null
          }
        - {
            "key_base64": "/w==", "value_base64": "/wA=", "create_revision": 12, "mod_revision": 42,
            "version": 3, "lease": null
          }
    ReleaseAnswer:
      description: >-
        The answer to `DELETE /v1/locks/{name}`, and to `PUT` and `DELETE` of
        `/v1/elections/{name}`.
      type: object
      required: [token, revision]
      properties:
        token:
          description: The token that the request named.
          type: integer
        revision:
          description: The store's revision after the request.
          type: integer
      examples:
        - {"token": 58, "revision": 61}
    ReloadAnswer:
      description: The answer to `POST /v1/reload`.
      type: object
      required: [changed]
      properties:
        changed:
          description: The settings and files that have changed. Empty if nothing has.
          type: array
          items: {type: string}
      examples:
        - {"changed": ["access"]}
    Reservation:
      description: "The value of a key under `_access/`: a reservation of names for certain nodes."
      type: object
      required: [nodes]
      additionalProperties: false
      properties:
        nodes:
          description: Patterns for the names of the nodes.
          type: array
          items: {type: string}
        write:
          description: Patterns for keys that only these nodes may write.
          type: array
          items: {type: string}
        lock:
          description: Patterns for locks that only these nodes may acquire and release.
          type: array
          items: {type: string}
        campaign:
          description: Patterns for elections in which only these nodes may take part.
          type: array
          items: {type: string}
        admin:
          description: >-
            True if only these nodes, and the nodes of similar reservations, may administer the
            cluster.
          type: boolean
      examples:
        - {
            "nodes": ["web*"], "write": ["app/**"], "lock": ["app/*"], "campaign": ["app"],
            "admin": true
          }
    RestoreAnswer:
      description: The answer to `PUT /v1/backup`.
      type: object
      required: [keys, revision, epoch]
      properties:
        keys:
          description: The number of keys in the backup.
          type: integer
        revision:
          description: The revision of the restored store.
          type: integer
        epoch:
          description: The epoch that begins with this revision.
          type: integer
      examples:
        - {"keys": 1234, "revision": 1000000300, "epoch": 2}
    RevokeAnswer:
      description: The answer to `DELETE /v1/leases/{id}`.
      type: object
      required: [lease, revision]
      properties:
        lease:
          description: The id of the lease that was revoked.
          $ref: "#/components/schemas/HexId"
        revision:
          description: The store's revision after the lease was revoked.
          type: integer
      examples:
        - {"lease": "1f", "revision": 43}
    Revoker:
      description: The user who ended the hold of another one.
      type: object
      required: [node, uid]
      properties:
        node:
          description: >-
            The name of the node that received the request. Null if that node is no longer a member.
          type: [string, "null"]
        uid:
          description: The id of the user.
          type: integer
      examples:
        - {"node": "n1", "uid": 0}
    RoleAfterChange:
      description: |-
        The role that a member will have after the current change.

        - `learner`: The member will receive the log but not vote.
        - `removed`: The member will be removed.
        - `voter`: The member will vote.
      type: string
      enum: [learner, removed, voter]
      examples: ["voter"]
    SnapshotView:
      description: A snapshot of the state that is being sent to or received from another member.
      type: object
      required: [member, outgoing, phase, index, rows, rows_done, refusal]
      properties:
        member:
          description: The name of the other member.
          type: string
        outgoing:
          description: True if this node sends the snapshot, false if it receives it.
          type: boolean
        phase:
          description: >-
            The phase of the transfer: `waiting`, `transferring`, `installing` or `failed`. A failed
            transfer is retried.
          type: string
        index:
          description: >-
            The log index up to which the snapshot contains all changes. 0 if not known yet.
          type: integer
        rows:
          description: Number of rows in the snapshot.
          type: integer
        rows_done:
          description: Number of rows that the receiver has.
          type: integer
        refusal:
          description: The reason why the last snapshot was rejected. Null if it was not.
          type: [string, "null"]
      examples:
        - {
            "member": "n3", "outgoing": true, "phase": "transferring", "index": 90, "rows": 1000,
            "rows_done": 250, "refusal": null
          }
    StatusAnswer:
      description: The answer to `GET /v1/status`.
      type: object
      required: [
        node, incarnation, cluster, cluster_id, version, state, role, leader, term, commit_index,
        applied_index, revision, compact_revision, epoch, format, ready, uptime_ms, leases,
        bound_processes, digest, pending, members, links, snapshots, health, notes, storage, certificates, time_ms
      ]
      properties:
        node:
          description: The name of this node.
          type: string
        incarnation:
          description: "The incarnation of this node: the identity of its data directory."
          $ref: "#/components/schemas/Incarnation"
        cluster:
          description: The name of the cluster.
          type: string
        cluster_id:
          description: The id of the cluster.
          $ref: "#/components/schemas/HexId"
        version:
          description: The version of the daemon.
          type: string
        state:
          description: The relation of this node to its cluster.
          $ref: "#/components/schemas/NodeState"
        role:
          description: The role of this node in consensus.
          $ref: "#/components/schemas/NodeRole"
        leader:
          description: The name of the leader. Null if this node knows none.
          type: [string, "null"]
        term:
          description: The current Raft term.
          type: integer
        commit_index:
          description: The highest log index that this node knows to be committed.
          type: integer
        applied_index:
          description: The highest log index that this node has applied.
          type: integer
        revision:
          description: The store's revision on this node.
          type: integer
        compact_revision:
          description: The oldest revision that can still be read.
          type: integer
        epoch:
          description: >-
            The epoch of the store. Revisions of different epochs cannot be compared. A restored
            backup starts a new one.
          type: integer
        format:
          description: >-
            The format in which the members write. It rises when all of them run a version that can
            read the next one.
          type: integer
        ready:
          description: True if there is a leader and this node has caught up with it.
          type: boolean
        uptime_ms:
          description: Time since the process started, in milliseconds.
          type: integer
        leases:
          description: Number of leases in the cluster.
          type: integer
        bound_processes:
          description: Number of processes on this host that have leases bound to them.
          type: integer
        digest:
          description: >-
            A hash of the whole state. It is equal on all nodes that have the same `applied_index`.
            Zero for a caller who may not read all keys.
          $ref: "#/components/schemas/HexId"
        pending:
          description: Number of requests that wait for their outcome on this node.
          type: integer
        members:
          description: All members of the cluster, in order of their names.
          type: array
          items: {$ref: "#/components/schemas/MemberView"}
        links:
          description: The connections from this node to the other members.
          type: array
          items: {$ref: "#/components/schemas/LinkView"}
        snapshots:
          description: The snapshots that this node is sending or receiving.
          type: array
          items: {$ref: "#/components/schemas/SnapshotView"}
        health:
          description: Problems that an operator should know about. Empty if there are none.
          type: array
          items: {$ref: "#/components/schemas/HealthNote"}
        notes:
          description: Notes that need no action.
          type: array
          items: {$ref: "#/components/schemas/HealthNote"}
        storage:
          description: The disk space and the memory that this node uses.
          $ref: "#/components/schemas/StorageView"
        certificates:
          description: >-
            The certificates that this node uses: first its own, then those of the trusted
            authorities.
          type: array
          items: {$ref: "#/components/schemas/CertificateView"}
        time_ms:
          description: >-
            The time of day on this node when it answered, in milliseconds since 1970.
          type: integer
      examples:
        - {
            "node": "n1", "incarnation": "4be1f0c27d3a9e55", "cluster": "blue",
            "cluster_id": "5d2c91", "version": "0.1.0", "state": "member", "role": "leader",
            "leader": "n1", "term": 7, "commit_index": 90, "applied_index": 90, "revision": 42,
            "compact_revision": 1, "epoch": 1, "format": 1, "ready": true, "uptime_ms": 60000, "leases": 3,
            "bound_processes": 1, "digest": "8f03b1c2", "pending": 0,
            "members": [
              {
                "name": "n1", "incarnation": "4be1f0c27d3a9e55", "role": "voter",
                "address": "10.0.0.1:7400", "leader": true, "matched_index": 90, "active": true
              }
            ],
            "links": [{"name": "n2", "connected": false, "last_error": "connection refused"}],
            "snapshots": [], "health": [], "notes": [],
            "storage": {
              "data_dir": "/var/lib/quorumd", "raft_bytes": 1048576, "state_bytes": 2097152,
              "free_bytes": 21474836480, "reserve_bytes": 268435456, "live_bytes": 40960,
              "history_bytes": 81920, "log_bytes": 65536, "last_write_ms": 2
            },
            "certificates": [
              {"own": true, "subject": "spiffe://blue/node/n1", "not_after_ms": 1767225600000}
            ],
            "time_ms": 1767139200000
          }
    StorageView:
      description: The disk space and the memory that this node uses.
      type: object
      required: [
        data_dir, raft_bytes, state_bytes, free_bytes, reserve_bytes, live_bytes, history_bytes,
        log_bytes, last_write_ms
      ]
      properties:
        data_dir:
          description: The path of the data directory.
          type: string
        raft_bytes:
          description: Size of the log file in bytes.
          type: integer
        state_bytes:
          description: Size of the state file in bytes.
          type: integer
        free_bytes:
          description: Free space on the disk of the data directory, in bytes.
          type: integer
        reserve_bytes:
          description: Writes are refused if less than this number of bytes is free on the disk.
          type: integer
        live_bytes:
          description: Memory for the present keys and values, in bytes.
          type: integer
        history_bytes:
          description: Memory for the history of changes, in bytes.
          type: integer
        log_bytes:
          description: Memory for log entries, in bytes.
          type: integer
        last_write_ms:
          description: Duration of the last write to the log file, in milliseconds, rounded down.
          type: integer
      examples:
        - {
            "data_dir": "/var/lib/quorumd", "raft_bytes": 1048576, "state_bytes": 2097152,
            "free_bytes": 21474836480, "reserve_bytes": 268435456, "live_bytes": 40960,
            "history_bytes": 81920, "log_bytes": 65536, "last_write_ms": 2
          }
    TokenAnswer:
      description: >-
        The answer to `POST /v1/tokens`: the description of the token, and the token itself.
      allOf:
        - {$ref: "#/components/schemas/TokenView"}
        - type: object
          required: [token]
          properties:
            token:
              description: The token itself. It is a secret that no later request returns.
              type: string
      examples:
        - {
            "token": "q1.k3v9.example-secret", "id": "k3v9", "role": "voter", "name": "web2",
            "replace": false, "state": "open", "expires_ms": 1767225600000, "remaining_ms": 3600000
          }
    TokenPhase:
      description: |-
        The state of a join token.

        - `expired`: The token expired before a host used it.
        - `open`: A host can join with the token.
        - `revoked`: The token was revoked.
        - `used`: A host has joined with the token.
      type: string
      enum: [expired, open, revoked, used]
      examples: ["open"]
    TokenRequest:
      description: The body of `POST /v1/tokens`.
      type: object
      additionalProperties: false
      properties:
        role:
          description: >-
            The highest role that the host may get: `learner` or `voter`. Default: `learner`.
          oneOf:
            - {$ref: "#/components/schemas/MemberRole"}
            - type: "null"
        ttl:
          description: "Time until the token expires, from `1s` to `24h`. Default: `1h`."
          oneOf:
            - {$ref: "#/components/schemas/DurationText"}
            - type: "null"
        name:
          description: >-
            The only name under which a host may join with this token. Default: any name.
          type: [string, "null"]
        replace:
          description: True if the host will replace the present member that has this name.
          type: boolean
      examples:
        - {"role": "voter", "ttl": "3600s", "name": "web2", "replace": true}
    TokenView:
      description: A join token without its secret.
      type: object
      required: [id, role, replace, state, expires_ms, remaining_ms]
      properties:
        id:
          description: The id of the token, with which it can be revoked.
          type: string
        role:
          description: "The highest role that the host may get: `learner` or `voter`."
          $ref: "#/components/schemas/MemberRole"
        name:
          description: >-
            The only name under which a host may join with this token. Absent if any name will do.
          type: string
        replace:
          description: True if the host will replace the present member that has this name.
          type: boolean
        state:
          description: The state of the token.
          $ref: "#/components/schemas/TokenPhase"
        used_by:
          description: The name of the host that joined with this token. Absent if none has.
          type: string
        expires_ms:
          description: The time at which the token expires, in milliseconds since 1970.
          type: integer
        remaining_ms:
          description: Time until the token expires, in milliseconds. 0 if it has expired.
          type: integer
      examples:
        - {
            "id": "k3v9", "role": "voter", "name": "web2", "replace": false, "state": "open",
            "expires_ms": 1767225600000, "remaining_ms": 3600000
          }
        - {
            "id": "p7x2", "role": "learner", "replace": false, "state": "used", "used_by": "web3",
            "expires_ms": 1767225600000, "remaining_ms": 0
          }
    TokensAnswer:
      description: The answer to `GET /v1/tokens`.
      type: object
      required: [tokens]
      properties:
        tokens:
          description: The tokens, in order of their ids.
          type: array
          items: {$ref: "#/components/schemas/TokenView"}
      examples:
        - {
            "tokens": [
              {
                "id": "k3v9", "role": "voter", "name": "web2", "replace": false, "state": "open",
                "expires_ms": 1767225600000, "remaining_ms": 3600000
              }
            ]
          }
    TxnAnswer:
      description: The answer to `POST /v1/txn`.
      type: object
      required: [succeeded, revision, results]
      properties:
        succeeded:
          description: >-
            True if all conditions held, so that `then` was executed; false if `else` was.
          type: boolean
        revision:
          description: The store's revision after the transaction.
          type: integer
        results:
          description: The results of the executed operations, in the same order.
          type: array
          items: {$ref: "#/components/schemas/TxnResult"}
      examples:
        - {
            "succeeded": true, "revision": 43,
            "results": [
              {"put": {"create_revision": 12, "mod_revision": 43, "version": 4}},
              {"delete": {"deleted": 2}}
            ]
          }
    TxnOperation:
      description: One operation of a transaction. The object has exactly one of these fields.
      type: object
      minProperties: 1
      maxProperties: 1
      additionalProperties: false
      properties:
        put:
          description: Sets a key.
          type: object
          additionalProperties: false
          properties:
            key:
              description: The key to set.
              type: string
            key_base64:
              description: >-
                The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
                UTF-8.
              type: string
              contentEncoding: base64
            value:
              description: The new value.
              type: string
            value_base64:
              description: >-
                The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
                UTF-8.
              type: string
              contentEncoding: base64
            lease:
              description: The lease to attach the key to. The key is deleted when this lease ends.
              oneOf:
                - {$ref: "#/components/schemas/HexId"}
                - type: "null"
        delete:
          description: Deletes a key, or all keys with a prefix. The prefix must not be empty.
          type: object
          additionalProperties: false
          minProperties: 1
          maxProperties: 1
          properties:
            key:
              description: The key to delete.
              type: string
            key_base64:
              description: >-
                The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
                UTF-8.
              type: string
              contentEncoding: base64
            prefix:
              description: "Instead of `key`: delete all keys that begin with this prefix."
              type: string
            prefix_base64:
              description: >-
                The same as `prefix`, in base64 with padding (RFC 4648), for bytes that are not
                valid UTF-8.
              type: string
              contentEncoding: base64
        get:
          description: Reads a key, or all keys with a prefix.
          type: object
          additionalProperties: false
          minProperties: 1
          maxProperties: 1
          properties:
            key:
              description: The key to read.
              type: string
            key_base64:
              description: >-
                The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
                UTF-8.
              type: string
              contentEncoding: base64
            prefix:
              description: "Instead of `key`: read all keys that begin with this prefix."
              type: string
            prefix_base64:
              description: >-
                The same as `prefix`, in base64 with padding (RFC 4648), for bytes that are not
                valid UTF-8.
              type: string
              contentEncoding: base64
      examples:
        - {"put": {"key": "config/port", "value": "8081", "lease": "1f"}}
        - {"delete": {"prefix": "config/old/"}}
        - {"get": {"key": "config/port"}}
    TxnRequest:
      description: The body of `POST /v1/txn`.
      type: object
      additionalProperties: false
      properties:
        if:
          description: The conditions. If all of them hold, `then` is executed, otherwise `else`.
          type: array
          items: {$ref: "#/components/schemas/Compare"}
        then:
          description: The operations to execute if all conditions hold.
          type: array
          items: {$ref: "#/components/schemas/TxnOperation"}
        else:
          description: The operations to execute if a condition does not hold.
          type: array
          items: {$ref: "#/components/schemas/TxnOperation"}
      examples:
        - {
            "if": [{"key": "config/port", "field": "mod_revision", "op": "==", "value": 42}],
            "then": [
              {"put": {"key": "config/port", "value": "8081"}},
              {"delete": {"prefix": "config/old/"}}
            ],
            "else": [{"get": {"key": "config/port"}}]
          }
    TxnResult:
      description: The result of one operation. The object has exactly one of these fields.
      type: object
      minProperties: 1
      maxProperties: 1
      properties:
        put:
          description: The result of `put`.
          type: object
          required: [create_revision, mod_revision, version]
          properties:
            create_revision:
              description: The revision that created the key.
              type: integer
            mod_revision:
              description: The revision that last changed the key, which is this transaction.
              type: integer
            version:
              description: >-
                Number of writes since the key was created; 1 if this transaction created it.
              type: integer
        delete:
          description: The result of `delete`.
          type: object
          required: [deleted]
          properties:
            deleted:
              description: Number of keys that were deleted.
              type: integer
        get:
          description: The result of `get`.
          type: object
          required: [count, keys]
          properties:
            count:
              description: Number of keys that were read.
              type: integer
            keys:
              description: The keys that were read, in byte order.
              type: array
              items: {$ref: "#/components/schemas/Record"}
      examples:
        - {"put": {"create_revision": 12, "mod_revision": 43, "version": 4}}
        - {"delete": {"deleted": 2}}
        - {
            "get": {
              "count": 1,
              "keys": [
                {
                  "key": "config/port", "value": "8080", "create_revision": 12, "mod_revision": 42,
                  "version": 3, "lease": null
                }
              ]
            }
          }
    WantedMember:
      description: >-
        A member to have after the change: the name of a present member, or the name and the address
        of a node to connect to. A new node is added. A member that has a new data directory
        replaces its old incarnation. A member that is otherwise unchanged gets the new address.
      oneOf:
        - title: name
          type: string
        - {$ref: "#/components/schemas/MemberAddress"}
      examples:
        - "n1"
        - {"name": "n4", "address": "10.0.0.4:7400"}
    WatchEvent:
      description: The change of one key. After a deletion, only the name of the key is present.
      type: object
      required: [type]
      properties:
        type:
          description: The kind of the change.
          $ref: "#/components/schemas/WatchEventKind"
        key:
          description: The name of the key.
          type: string
        key_base64:
          description: >-
            The same as `key`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        value:
          description: The value. Absent if only keys were requested.
          type: string
        value_base64:
          description: >-
            The same as `value`, in base64 with padding (RFC 4648), for bytes that are not valid
            UTF-8.
          type: string
          contentEncoding: base64
        create_revision:
          description: >-
            The revision that created the key. A key that was deleted and set again has a new one.
          type: integer
        mod_revision:
          description: The revision that last changed the key.
          type: integer
        version:
          description: Number of writes since the key was created; 1 after the first.
          type: integer
        lease:
          description: >-
            The lease that the key is attached to. The key is deleted when this lease ends. Null if
            none.
          oneOf:
            - {$ref: "#/components/schemas/HexId"}
            - type: "null"
        prev:
          description: >-
            The key before the change. Only with `prev=true`, and only if the key existed.
          $ref: "#/components/schemas/Record"
      examples:
        - {
            "type": "put", "key": "config/port", "value": "8080", "create_revision": 12,
            "mod_revision": 42, "version": 3, "lease": null,
            "prev": {
              "key": "config/port", "value": "80", "create_revision": 12, "mod_revision": 12,
              "version": 2, "lease": null
            }
          }
        - {"type": "delete", "key": "config/host"}
        - {
            "type": "put", "key_base64": "/w==", "value_base64": "/wA=", "create_revision": 12,
            "mod_revision": 42, "version": 3, "lease": null
          }
    WatchEventKind:
      description: |-
        The kind of a change.

        - `delete`: The key was deleted.
        - `put`: The key was set.
      type: string
      enum: [delete, put]
      examples: ["put"]
    WatchMessage:
      description: A message of `GET /v1/watch`.
      oneOf:
        - title: changes
          description: All changes of one revision to the watched keys.
          type: object
          required: [type, revision, events]
          properties:
            type: {const: changes}
            revision:
              description: The revision that made the changes.
              type: integer
            events:
              description: The changes, in the order of the keys.
              type: array
              items: {$ref: "#/components/schemas/WatchEvent"}
        - title: error
          description: The stream ends for this reason. This is the last message.
          allOf:
            - {$ref: "#/components/schemas/Problem"}
            - type: object
              required: [type]
              properties:
                type: {const: error}
        - title: leader
          description: >-
            This node has lost its leader, or has one again. Without a leader, changes may arrive
            late.
          type: object
          required: [type, present]
          properties:
            type: {const: leader}
            present:
              description: True if there is a leader.
              type: boolean
        - title: progress
          description: Nothing has changed for a while. The message shows that the stream is alive.
          type: object
          required: [type, revision]
          properties:
            type: {const: progress}
            revision:
              description: >-
                The revision up to which everything was sent. To resume the watch, start after it.
              type: integer
        - title: resync
          description: >-
            The reader was too slow, and the history no longer has the next change. A new snapshot
            follows. Keys that are not in it have been deleted.
          type: object
          required: [type, compact_revision, revision]
          properties:
            type: {const: resync}
            compact_revision:
              description: The oldest revision that can still be read.
              type: integer
            revision:
              description: The store's newest revision.
              type: integer
        - title: snapshot
          description: A part of the present keys.
          type: object
          required: [type, revision, epoch, keys, more]
          properties:
            type: {const: snapshot}
            revision:
              description: The revision of the whole snapshot.
              type: integer
            epoch:
              description: >-
                The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.
              type: integer
            keys:
              description: The keys of this part, in byte order.
              type: array
              items: {$ref: "#/components/schemas/Record"}
            more:
              description: True if another part follows.
              type: boolean
        - title: synced
          description: >-
            Everything up to this revision was sent. From now on, changes follow as they happen.
          type: object
          required: [type, revision, epoch]
          properties:
            type: {const: synced}
            revision:
              description: The revision up to which everything was sent.
              type: integer
            epoch:
              description: >-
                The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.
              type: integer
      examples:
        - {"type": "synced", "revision": 41, "epoch": 1}
        - {
            "type": "changes", "revision": 42,
            "events": [
              {
                "type": "put", "key": "config/port", "value": "8080", "create_revision": 12,
                "mod_revision": 42, "version": 3, "lease": null
              }
            ]
          }
        - {
            "type": "snapshot", "revision": 41, "epoch": 1,
            "keys": [
              {
                "key": "config/port", "value": "8080", "create_revision": 12, "mod_revision": 42,
                "version": 3, "lease": null
              }
            ],
            "more": true
          }
        - {"type": "progress", "revision": 57}
        - {"type": "leader", "present": false}
        - {"type": "resync", "compact_revision": 90, "revision": 120}
        - {
            "type": "error", "title": "The reader is too slow", "status": 503,
            "detail": "the reader was too slow", "code": "lagged", "revision": 57
          }
