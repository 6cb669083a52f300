# The local API of quorumd. After a change in src/client/messages/, write its schemas again with
#     UPDATE_GOLDENFILES=1 cargo test --features schema --test openapi
openapi: "3.1.1"

info:
  title: quorumd
  version: "1"
  license:
    name: Apache-2.0
    identifier: Apache-2.0
  summary: The HTTP API of the quorumd daemon on its own host
  description: |-
    This file describes every request for programs. [api.md](reference/api.md) explains the same API for
    people.

    - **HEAD**: Every path that answers `GET` also answers `HEAD`.
    - **Names**: Keys and the names of locks, elections and barriers are the rest of the path. They
      may contain slashes. Send each slash as it is or as `%2F`: both mean the same. OpenAPI clients
      send `%2F`.
    - **Streams**: With the media type `application/x-ndjson`, each line is one JSON message. With
      `text/event-stream`, the `data` of each event is one JSON message. The schema of a stream
      describes one line or one event.
    - **Strict requests**: The daemon refuses unknown query parameters and unknown JSON fields.
    - **Optional fields**: In a request, null means the same as an absent field or optional body.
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
      The loopback port, if the setting `http.listen` is present. Every request needs the token,
      unless `http.auth` is `user`.
    variables:
      port:
        default: "7401"
        description: The port in `http.listen`.

security:
  - token: []
  - {}

# Give each operation one tag: generators define its types once for each tag.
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
  - name: services
    description: The list of everything that should run.
  - name: cluster
    description: The node and the members of the cluster.
  - name: access
    description: The access rules of the host.
  - name: certificates
    description: The certificate authority and join tokens.
  - name: monitoring
    description: Health checks and metrics.

paths:
  /v1/kv/{key}:
    parameters:
      - {$ref: "#/components/parameters/key"}
    get:
      operationId: getKey
      tags: [keys]
      summary: Read a key
      description: |-
        The answer is the value itself. With `Accept: application/json`, the answer is a
        `Record` with the value and its revisions.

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
            # Generators decode the first type. Go would request `application/json` if it were named.
            application/octet-stream:
              schema: {type: string, format: binary}
            application/*:
              schema: {$ref: "#/components/schemas/Record"}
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

        Keys that begin with `_` and a lowercase letter belong to the daemon.
        The only exceptions are `_paused/{name}`, by
        which administrators pause a service, and `_access/{name}`, whose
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
        - {$ref: "#/components/parameters/fence_lock"}
        - {$ref: "#/components/parameters/fence_election"}
        - {$ref: "#/components/parameters/fence_token"}
      requestBody:
        description: The new value.
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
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
        - {$ref: "#/components/parameters/fence_lock"}
        - {$ref: "#/components/parameters/fence_election"}
        - {$ref: "#/components/parameters/fence_token"}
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
        With `wait_after`, the request is a long poll, which returns all keys or fails with 413.
      x-access: rules
      parameters:
        - name: prefix
          in: query
          required: true
          description: >-
            The prefix of the keys. An empty prefix means all keys except those of the daemon.
          schema: {type: string, maxLength: 4096}
        - name: limit
          in: query
          description: The largest number of keys on the page. The default is 1000.
          schema: {type: integer, minimum: 1, maximum: 10000}
        - name: start_after
          in: query
          description: Start after this key.
          schema: {type: string}
        - name: wait_after
          in: query
          description: >-
            Respond after a change below the prefix since this revision, or at `timeout`. Pass 0 at
            first, and then the last `revision`. Excludes `limit`, `start_after`, `count_only` and
            `revision`.
          schema: {$ref: "#/components/schemas/Number"}
        - name: epoch
          in: query
          description: The epoch of `wait_after`. With another epoch, the response comes at once.
          schema: {$ref: "#/components/schemas/Number"}
        - name: keys_only
          in: query
          description: Leave out the values.
          schema: {type: boolean, default: false}
        - name: count_only
          in: query
          description: Return only the number of all keys with the prefix.
          schema: {type: boolean}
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
        - {$ref: "#/components/parameters/fence_lock"}
        - {$ref: "#/components/parameters/fence_election"}
        - {$ref: "#/components/parameters/fence_token"}
      requestBody:
        required: true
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
      tags: [keys]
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
            Watch all keys with this prefix. An empty prefix means all keys except those of the
            daemon.
          schema: {type: string, maxLength: 4096}
        - name: from
          in: query
          description: "Start with the changes of this revision. Default: changes from now on."
          schema: {$ref: "#/components/schemas/Number"}
        - name: initial
          in: query
          description: Send the current keys first. They are read as `consistency` says.
          schema: {type: boolean, default: false}
        - {$ref: "#/components/parameters/consistency"}
        - name: prev
          in: query
          description: >-
            Add the previous value to each change. After 16 MiB of previous values in one message,
            the others are left out.
          schema: {type: boolean, default: false}
        - name: require_leader
          in: query
          description: End the stream when this node has no leader, or has stopped applying changes.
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
      tags: [leases]
      summary: Grant a lease
      description: |-
        With `"bind": "connection"`, the answer is a stream of the states of the lease, and the
        lease ends with the connection. Otherwise the answer is a single JSON document.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/lease_pid"}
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

  /v1/takeover:
    parameters:
      - name: lock
        in: query
        description: The name of a lock. Pass exactly one of `lock`, `election`, `lease` and `uid`.
        schema: {type: string}
      - name: election
        in: query
        description: The name of an election.
        schema: {type: string}
      - name: token
        in: query
        description: With `lock` or `election`, the token of the holder or waiter.
        schema: {type: integer, format: int64, minimum: 0}
      - name: lease
        in: query
        description: The id of a lease.
        schema: {$ref: "#/components/schemas/HexId"}
      - name: uid
        in: query
        description: >-
          A user, whose leases are selected as for `DELETE /v1/users/{uid}/leases`. Only for
          administrators.
        schema: {type: integer, format: int64, minimum: 0, maximum: 4294967295}
      - name: locks
        in: query
        description: With `uid`, also selects leases with queue entries.
        schema: {type: boolean}
      - {$ref: "#/components/parameters/timeout"}
    get:
      operationId: getTakeover
      tags: [leases]
      summary: Show what is left of a takeover
      x-access: rules
      responses:
        "200":
          description: The takeover is complete if `remaining` is 0.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TakeoverAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: beginTakeover
      tags: [leases]
      summary: Take a lock, an election or leases from their holder
      description: >-
        The lease gets no further renewal or extension. It ends with all its keys after the holder's
        last deadline, when its watched process exits, or when the holder releases it. A waiter and
        a lease without keys end at once. The caller needs the rights to revoke the lease. The
        status is 409 for an unmanaged service.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/Idempotency-Key"}
      responses:
        "200":
          description: The takeover has begun. It is complete if `remaining` is 0.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/TakeoverAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/users/{uid}/leases:
    parameters:
      - name: uid
        in: path
        required: true
        description: The id of the user, on all hosts.
        schema: {type: integer, format: int64, minimum: 0, maximum: 4294967295}
        example: 5001
    delete:
      operationId: revokeUserLeases
      tags: [leases]
      summary: Revoke the leases of a user
      description: >-
        Keeps the leases that have queue entries or keys of quorumd itself, and those that are
        granted during the request. The request is not atomic, and takes at least two seconds if
        the user has leases. `timeout` applies to each of its log entries.
      x-access: administrator
      parameters:
        - name: locks
          in: query
          description: >-
            If true, also revokes leases with queue entries, except those of listed supervisors and
            of jobs.
          schema: {type: boolean}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The leases are revoked.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/RevokeLeasesAnswer"}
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
        - name: cause
          in: query
          description: Why the work has ended, for the history of the locks that the caller holds.
          schema: {type: string, maxLength: 1024}
        - name: failed
          in: query
          description: If true, that history says `failed` instead of `released`.
          schema: {type: boolean}
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
        - {$ref: "#/components/parameters/Quorumd-Takeover"}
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
      tags: [leases]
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
      description: |-
        Only leases with `"bind": "none"` need keepalives. Any node accepts them.

        A keepalive extends a timed lock that is held. The lease of a step, or of a request that
        waits for a timed lock, gets 409.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/lease_pid"}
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

  /v1/leases/{lease}/tether:
    parameters:
      - {$ref: "#/components/parameters/lease"}
    post:
      operationId: tetherLease
      tags: [leases]
      summary: End a lease when its process closes this connection
      description: >-
        The stream is that of `GET /v1/leases/{lease}/events`, but the lease ends when the caller
        closes it, as `exec` does. It does not end when the daemon closes it. The status is 409
        unless the lease is bound to the calling process.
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

  /v1/locks:
    get:
      operationId: listLocks
      tags: [locks]
      summary: List the locks that are in use
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/limit"}
        - {$ref: "#/components/parameters/start_after"}
        - {$ref: "#/components/parameters/joined"}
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
        - {$ref: "#/components/parameters/joined"}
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
      tags: [locks]
      summary: Acquire a lock
      description: |-
        The request waits until the caller holds the lock. Callers are served in the order of their
        requests.

        The response depends on the request:

        - With `for`: a single JSON document. The lock ends within a second after `until_ms`,
          unless its daemon fails, and the request waits only with `wait`.
          The body takes only `slots`, `mode` and `info`.
        - With `lease`, or with `"bind": "process"`: a single JSON document. With `lease`, the
          header `Accept: application/x-ndjson` requests a stream instead.
        - With `"bind": "none"`: a stream, which `Accept` must name. Its messages name a new lease,
          which the caller renews and revokes. Closing the stream does not leave the queue.
        - Otherwise: a stream. The daemon releases the lock when the connection closes.

        Status 200 means that the caller holds the lock, unless it passes `detach` or names a stream
        in `Accept`. Such a stream begins at once, and also reports the wait.

        A stream does not end while the caller holds, even with `Accept: application/json`. So a
        generated client must send `for`, `lease` or `bind`.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
        - name: for
          in: query
          description: Take a timed lock of this length, from `1ms` to `12h`.
          schema: {$ref: "#/components/schemas/DurationText"}
          example: 5s
        - name: wait
          in: query
          description: With `for`, how long to wait for the lock, at most `5m`.
          schema: {$ref: "#/components/schemas/DurationText"}
        - name: token
          in: query
          description: With `for`, extend the timed lock that has this token.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/entry_pid"}
        - {$ref: "#/components/parameters/detach"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/AcquireRequest"}
      responses:
        "200":
          description: The caller holds the lock, or has requested a stream that reports when.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            Quorumd-Watches-Pid: {$ref: "#/components/headers/Quorumd-Watches-Pid"}
            Quorumd-Pid-Ignored: {$ref: "#/components/headers/Quorumd-Pid-Ignored"}
          content:
            application/json:
              schema:
                oneOf:
                  - {$ref: "#/components/schemas/HeldAnswer"}
                  - {$ref: "#/components/schemas/TimedLockAnswer"}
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
        - {$ref: "#/components/parameters/Quorumd-Takeover"}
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
        - {$ref: "#/components/parameters/joined"}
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
      tags: [elections]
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
        - {$ref: "#/components/parameters/joined"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
        - name: wait_after
          in: query
          description: >-
            Respond when the leader or its value has changed since this revision, or at `timeout`.
            Pass 0 at first, and then the last `revision`. Not together with `watch=true`.
            The response then shows only the leader: `candidates` is empty, and `history` is absent.
          schema: {$ref: "#/components/schemas/Number"}
        - name: epoch
          in: query
          description: The epoch of `wait_after`. With another epoch, the response comes at once.
          schema: {$ref: "#/components/schemas/Number"}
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
      tags: [elections]
      summary: Take part in an election
      description: |-
        The request waits until the caller leads. Callers are served in the order of their requests.

        The answer depends on the lease:

        - With `lease`, or with `"bind": "process"`: a single JSON document. With `lease`, the
          header `Accept: application/x-ndjson` requests a stream instead.
        - With `"bind": "none"`: a stream, which `Accept` must name. Its messages name a new lease,
          which the caller renews and revokes. Closing the stream does not leave the queue.
        - Otherwise: a stream. The daemon ends the candidacy when the connection closes.

        Status 200 means that the caller leads, unless it passes `detach` or names a stream in
        `Accept`. Such a stream begins at once, and also reports the wait.

        A stream does not end while the caller leads, even with `Accept: application/json`. So a
        generated client must send `lease` or `bind`.

        With `Accept: text/event-stream`, the stream consists of Server-Sent Events.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
        - {$ref: "#/components/parameters/Idempotency-Key"}
        - {$ref: "#/components/parameters/entry_pid"}
        - {$ref: "#/components/parameters/detach"}
      requestBody:
        content:
          application/json:
            schema: {$ref: "#/components/schemas/CampaignRequest"}
      responses:
        "200":
          description: The caller leads, or has requested a stream that reports when.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
            Quorumd-Watches-Pid: {$ref: "#/components/headers/Quorumd-Watches-Pid"}
            Quorumd-Pid-Ignored: {$ref: "#/components/headers/Quorumd-Pid-Ignored"}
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
            schema: {type: string, format: binary}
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
        - {$ref: "#/components/parameters/Quorumd-Takeover"}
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

  /v1/lead/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: The name of the election, as in `/v1/elections/{name}`.
        schema: {type: string, minLength: 1, maxLength: 1024}
        example: billing
    get:
      operationId: checkLeader
      tags: [elections]
      summary: Check whether this host has the leader
      description: For load balancers. The status is 503 if it does not, or cannot know.
      x-access: rules
      responses:
        "200":
          description: This host has the leader.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeadAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    post:
      operationId: lead
      tags: [elections]
      summary: Request one step of leadership
      description: >-
        After status 200, nobody else leads until `for` has passed since the request was sent. Any
        other status grants nothing, and has the leader in `holders` if it is known. The first
        request joins the queue, and each later one keeps the entry.
      x-access: rules
      parameters:
        - name: for
          in: query
          required: true
          description: The length of the step, from `1ms` to `12h`.
          schema: {$ref: "#/components/schemas/DurationText"}
          example: 5s
        - name: ttl
          in: query
          description: >-
            For how long the candidate keeps the lead after its last request. At least 1.2 times
            `for` and `2s`, and at most `24h`. The default is 1.2 times `for` plus 3 s.
          schema: {$ref: "#/components/schemas/DurationText"}
        - name: id
          in: query
          required: true
          description: >-
            A random text that names the candidate within its user and host. While the process in
            `pid` has a step, callers other than that process and its descendants get 409.
          schema: {type: string, minLength: 1, maxLength: 256}
          example: 5d1c0b7e9a3f4c28
        - name: value
          in: query
          description: The value to publish, such as an address. Without it, the value stays.
          schema: {type: string}
        - name: wait
          in: query
          description: >-
            Delays a refusal for at most this long. The refusal comes early, with `Retry-After: 0`,
            when it is time to send the request again.
          schema: {$ref: "#/components/schemas/DurationText"}
        - {$ref: "#/components/parameters/pid"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The step is granted.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeadAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: leave
      tags: [elections]
      summary: End the candidate's step, and leave the queue
      x-access: rules
      parameters:
        - name: id
          in: query
          required: true
          description: >-
            The candidate, as in its requests for steps. While the process in their `pid` has a
            step, callers other than that process and its descendants get 409.
          schema: {type: string, minLength: 1, maxLength: 256}
          example: 5d1c0b7e9a3f4c28
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The candidate is not in the queue any more.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LeaveAnswer"}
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
        - {$ref: "#/components/parameters/joined"}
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
        - {$ref: "#/components/parameters/joined"}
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
      tags: [barriers]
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
        - {$ref: "#/components/parameters/Quorumd-Takeover"}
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

  /v1/services:
    get:
      operationId: listServices
      tags: [services]
      summary: List all services, virtual IPs, jobs and file sets, with their problems
      description: |
        A caller who may read `service/*` gets the services that have a service file. One who may
        read all locks and elections gets all entries.
      x-access: rules
      parameters:
        - name: rule
          in: query
          description: Lists only what runs behind the agents of this rule. The name has no `@`.
          schema: {type: string, pattern: "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The list.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ServicesAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/services/{service}:
    parameters:
      - name: service
        in: path
        required: true
        description: The kind and the name, with a slash between them.
        schema: {type: string}
        example: service/db
    delete:
      operationId: removeService
      tags: [services]
      summary: Forget the hosts that neither run a service nor wait for it
      description: |
        The agents of a rule count as the one host `@RULE`. With `@RULE` in place of the service,
        that host is forgotten in all entries that it neither runs nor waits for.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: These hosts are forgotten.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReportAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/addresses/{service}:
    parameters:
      - name: service
        in: path
        required: true
        description: The service that wants the IPs. The caller must be allowed to campaign for it.
        schema: {type: string, pattern: "^service/.+"}
        example: service/db
    get:
      operationId: listAddressHolders
      tags: [services]
      summary: List the other services that have one of these virtual IPs
      description: Supervisors send this before they add a virtual IP.
      x-access: rules
      parameters:
        - name: ips
          in: query
          required: true
          description: The IPs, separated by commas.
          schema: {type: string}
          example: 10.0.0.100,fd00::100
        - name: segment
          in: query
          description: Only services with this `segment` count. By default, those without one do.
          schema: {type: string}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The list, which is empty if the IPs are free.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/AddressesAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/management/{service}:
    parameters:
      - name: service
        in: path
        required: true
        description: The kind (`service` or `address`) and the name, with a slash between them.
        schema: {type: string}
        example: service/db
    post:
      operationId: takeManagementStep
      tags: [services]
      summary: Take a step to unmanage a service, or to manage it again
      description: The key `_unmanaged/{service}` shows the stage that was reached.
      x-access: rules
      parameters:
        - name: step
          in: query
          required: true
          description: Administrators send `unmanage`, `manage` and `force`, and supervisors the rest.
          schema: {type: string, enum: [unmanage, block, confirm, manage, resume, force]}
        - name: if_revision
          in: query
          description: The `mod_revision` that the key must have.
          schema: {type: integer, format: int64, minimum: 0}
        - name: reason
          in: query
          description: The reason for `unmanage`, of at most 512 bytes.
          schema: {type: string}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The step is stored.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema:
                type: object
                required: [revision]
                properties:
                  revision: {type: integer, format: int64, minimum: 0}
        default: {$ref: "#/components/responses/Problem"}

  /v1/reports/{service}:
    parameters:
      - name: service
        in: path
        required: true
        description: The kind and the name, with a slash between them.
        schema: {type: string}
        example: service/db
    put:
      operationId: putReport
      tags: [services]
      summary: Say what this host does about a service
      description: |
        Supervisors send this. An unchanged report costs no write. Behind an agent, only elections,
        locks and jobs are listed, only the holder's report is kept, and `hosts` is always empty.
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/ServiceReport"}
      responses:
        "200":
          description: The report is stored.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReportAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: deleteReport
      tags: [services]
      summary: Say that this host is no longer meant to run a service
      x-access: rules
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The report is gone.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ReportAnswer"}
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

  /v1/agents:
    get:
      operationId: listAgents
      tags: [cluster]
      summary: List the agents of all members, and the keys of their tokens
      description: >-
        The node queries every member, even if the cluster has no leader. A member that is silent
        for three seconds, or has not finished when `timeout` has passed, is listed with an `error`.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The agents and keys.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/AgentsAnswer"}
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
      tags: [cluster]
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

  /v1/bootstrap:
    post:
      operationId: bootstrapCluster
      tags: [cluster]
      summary: Start a new cluster on empty voters
      description: |
        Send this to the unix socket of any one voter, which accepts it although it is not ready.
        It waits up to `timeout` for all voters to be up and empty. The status is 409 if the node
        belongs to a cluster or hears of one, and 503 if the time is up. No cluster is created
        after an error, or after the caller has disconnected.
      x-access: administrator
      parameters:
        - name: restore
          in: query
          description: >-
            Let the cluster refuse applications until `PUT /v1/backup` has succeeded. The request
            can then be repeated while the cluster waits.
          schema: {type: boolean, default: false}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "202":
          description: >-
            The cluster is starting. Wait for `/readyz`, or with `restore` for the health code
            `awaits_restore` in `/v1/status`.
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

  /v1/log/{key}:
    parameters:
      - {$ref: "#/components/parameters/key"}
    get:
      operationId: getKeyLog
      tags: [keys]
      summary: Show who changed a key
      description: The changes in the history, and up to five from before the last compaction.
      x-access: rules
      parameters:
        - name: limit
          in: query
          description: Maximum number of changes. The answer also ends after 4 MiB of values.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - name: revision
          in: query
          description: Leave out the changes after this revision.
          schema: {$ref: "#/components/schemas/Number"}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The changes that are remembered.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/LogAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: forgetKey
      tags: [keys]
      summary: Forget the former values of a key
      description: Also compacts the history of all keys up to the last change of this one.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The former values are forgotten.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ForgetAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/log:
    get:
      operationId: getPrefixLog
      tags: [keys]
      summary: Show who changed the keys with a prefix
      description: For the next page, pass the revision and the key of the last change.
      x-access: rules
      parameters:
        - name: prefix
          in: query
          required: true
          description: The beginning of the keys.
          schema: {type: string}
        - name: revision
          in: query
          description: Leave out the changes after this revision.
          schema: {$ref: "#/components/schemas/Number"}
        - name: start_after
          in: query
          description: Within `revision`, begin after this key.
          schema: {type: string}
        - name: limit
          in: query
          description: Maximum number of items. The page also ends after 4 MiB.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of the changes that are remembered, including deletions.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/PrefixLogAnswer"}
        default: {$ref: "#/components/responses/Problem"}
    delete:
      operationId: forgetPrefix
      tags: [keys]
      summary: Forget the former values of all keys with a prefix
      description: Also compacts the whole history.
      x-access: administrator
      parameters:
        - name: prefix
          in: query
          required: true
          description: The beginning of the keys.
          schema: {type: string}
        - name: all
          in: query
          description: Confirms that an empty prefix means all keys.
          schema: {type: boolean}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The former values are forgotten.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ForgetAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/diff:
    get:
      operationId: diffPrefix
      tags: [keys]
      summary: Compare the keys with a prefix with an earlier revision
      description: The current states are not read at one revision, so write with conditions.
      x-access: rules
      parameters:
        - name: prefix
          in: query
          required: true
          description: The beginning of the keys.
          schema: {type: string}
        - name: since
          in: query
          required: true
          description: The earlier revision, which may be compacted.
          schema: {$ref: "#/components/schemas/Number"}
        - name: start_after
          in: query
          description: Begin after this key.
          schema: {type: string}
        - name: limit
          in: query
          description: Maximum number of items. The page also ends after 4 MiB.
          schema: {type: integer, minimum: 1, maximum: 10000, default: 1000}
        - {$ref: "#/components/parameters/consistency"}
        - {$ref: "#/components/parameters/min_revision"}
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: A page of the keys that have changed.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/DiffAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/jumps:
    get:
      operationId: listJumps
      tags: [keys]
      summary: List the jumps and rises of the revisions
      description: Shows which earlier writes this history contains.
      x-access: anyone
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The current epoch, the jumps that have led to it, and the rises.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JumpsAnswer"}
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
        All keys at one revision, except keys that are attached to a lease and those of the
        daemon. From format 10 on, it has the pauses and drains too. If the end is missing, the
        daemon has stopped meanwhile.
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
            application/octet-stream:
              schema: {type: string, format: binary}
        default: {$ref: "#/components/responses/Problem"}
    put:
      operationId: restoreBackup
      tags: [keys]
      summary: Restore a backup
      description: |
        Replaces all keys that a backup can contain, in one step on all members. A new epoch begins.
        Only a cluster that waits for its backup also gets the backup's pauses and drains.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      requestBody:
        required: true
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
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
        - name: force
          in: query
          description: Confirms that agents need new tokens. Required if a member serves agents.
          schema: {type: boolean}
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
        - name: hosts
          in: query
          description: How many hosts may use the token. More than one can only be learners.
          schema: {type: integer, minimum: 1, maximum: 500, default: 1}
        - name: ephemeral
          in: query
          description: >-
            Makes a token that admits learners until it is revoked. Each of them is removed when it
            has not responded for this time, from `5s` to `30d`.
          schema: {type: string}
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
      description: Also cancels its pending joins. If its last host is a member, it stays `used`.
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

  /v1/joins:
    get:
      operationId: listJoins
      tags: [certificates]
      summary: List pending joins
      x-access: anyone
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The hosts that have used a token, but are not members yet.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JoinsAnswer"}
        default: {$ref: "#/components/responses/Problem"}

  /v1/joins/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: The name of the host.
        schema: {type: string}
        example: web2
    delete:
      operationId: cancelJoin
      tags: [certificates]
      summary: Cancel a pending join
      description: The response is 412 if no join of this host is pending.
      x-access: administrator
      parameters:
        - {$ref: "#/components/parameters/timeout"}
      responses:
        "200":
          description: The host will not be added.
          headers:
            Quorumd-Revision: {$ref: "#/components/headers/Quorumd-Revision"}
            Quorumd-Epoch: {$ref: "#/components/headers/Quorumd-Epoch"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/JoinView"}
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
        status is 503, as it is while a rebuilt cluster waits for its backup.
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
          description: The metrics in the text format 0.0.4, or in OpenMetrics if `Accept` prefers it.
          content:
            text/plain:
              schema: {type: string}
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
        the token, unless `http.auth` is `user`. The header `Host` must be `localhost` or a loopback
        address with the port. Requests from web pages are refused.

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
    joined:
      name: joined
      in: query
      description: Adds `joined_ms` to the queue entries that have no `since_ms`.
      schema: {type: boolean}
    fence_lock:
      name: lock
      in: query
      description: Write only if `token` holds this lock. Not together with `election`.
      schema: {type: string, minLength: 1, maxLength: 1024}
    fence_election:
      name: election
      in: query
      description: Write only if `token` leads this election.
      schema: {type: string, minLength: 1, maxLength: 1024}
    fence_token:
      name: token
      in: query
      description: >-
        The fencing token for `lock` or `election`. If it does not hold, the status is 412 with the
        code `lock_not_held`.
      schema: {$ref: "#/components/schemas/Number"}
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
      schema: {type: string, pattern: "^\\*$"}
      example: "*"
    Idempotency-Key:
      name: Idempotency-Key
      in: header
      description: >-
        A text that identifies the request. If the same user repeats the request with the same text
        within 10 minutes, the daemon returns the first outcome and does not apply the request
        again. If a lock, election or lease names a process, the key belongs to that process, and if
        it is bound to its connection, the key is ignored. Other callers that request a lock with
        the same key all hold it, so draw a random key.
      schema: {type: string, pattern: "^[!-~]{1,128}$"}
    Quorumd-Takeover:
      name: Quorumd-Takeover
      in: header
      description: >-
        True if the request ends the work of another program. Every voter then logs the request,
        even if that program has the caller's user.
      schema: {type: boolean}
    detach:
      name: detach
      in: query
      description: >-
        With `lease`, only enter the queue. The response comes at once, with `valid_for_ms` 0, and
        does not mean that the caller is the holder. The entry stays until it is released or its
        lease ends. Repeat the request while you wait, and use the token of the last response: after
        a restart of the voters, the entry becomes the holder only through such a repetition.
        Without one, it is removed 10 s after its turn has come.
        A request that fails or is interrupted can remove a waiting entry, and the next one then
        enters at the end of the queue.
      schema: {type: boolean}
    entry_pid:
      name: pid
      in: query
      description: >-
        A process whose exit releases the queue entry: the number of the caller or its ancestor. Use
        it only for fenced or idempotent work. Without `for`, it can also be `self`, and the request
        needs a stream in `Accept`, and either `lease` or `"bind": "none"`.
      schema: {type: string, pattern: "^(self|[0-9]+)$"}
    lease_pid:
      name: pid
      in: query
      description: >-
        With `"bind": "none"`, a process whose exit ends the lease: `self` for the one that made the
        connection, or the number of the caller or its ancestor. Send it with every keepalive. The
        exit does not end a lease that a lock, an election or a barrier uses.
      schema: {type: string, pattern: "^(self|[0-9]+)$"}
    pid:
      name: pid
      in: query
      description: >-
        With `for`, the process that does all the work: the caller or its ancestor. The grant also
        ends when it exits, if the response has `watches_pid` set. Use it only for fenced or
        idempotent work, and never in a shell.
      schema: {type: integer, format: int64, minimum: 1, maximum: 4294967295}

  headers:
    Quorumd-Revision:
      description: The store's revision that the answer reflects.
      schema: {type: integer, format: int64}
      example: 42
    Quorumd-Epoch:
      description: The epoch that the revision belongs to. A restored backup starts a new epoch.
      schema: {type: integer, format: int64}
      example: 1
    Quorumd-Watches-Pid:
      description: For a stream with `pid`, whether the exit of that process releases the entry.
      schema: {type: boolean}
    Quorumd-Pid-Ignored:
      description: Why `pid` was ignored, for people. The entry then lasts as long as its lease.
      schema: {type: string}
    ETag:
      description: The revision that last changed the key, in double quotes.
      schema: {type: string}
      example: '"42"'
    Quorumd-Create-Revision:
      description: The revision that created the key.
      schema: {type: integer, format: int64}
      example: 12
    Quorumd-Mod-Revision:
      description: The revision that last changed the key.
      schema: {type: integer, format: int64}
      example: 42
    Quorumd-Version:
      description: Number of writes since the key was created.
      schema: {type: integer, format: int64}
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
      schema: {type: integer, format: int64}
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
    Number:
      description: "A revision, a token or another number: decimal digits only."
      type: integer
      format: int64
      minimum: 0
      examples: [42]
    # tests/openapi.rs writes the rest from src/client/messages/, and keeps the examples.
    AccessAnswer:
      description: "The response to `GET /v1/access`."
      examples:
      - {"rules":[{"admin":false,"campaign":["app"],"cgroup":"/system.slice","gids":[1000],"lock":["app/*"],"name":"app","read":["app/**"],"uids":[[1000,1999]],"unit":"app.service","write":["app/**"]}],"sees_all_users":true}
      properties:
        rules: {"description":"The current access rules: first the built-in ones, then the rules of the configuration file in its order.","items":{"$ref":"#/components/schemas/AccessRuleView"},"type":"array"}
        sees_all_users: {"description":"True if the daemon can distinguish all users of the host. False if it runs in its own user namespace: rules never apply to users who are unknown there.","type":"boolean"}
      required: ["rules","sees_all_users"]
      type: "object"
    AccessCheckAnswer:
      description: "The response to `POST /v1/access/check`."
      examples:
      - {"allowed":true,"applies":["app"],"rule":"app","subject":{"cgroup":"/system.slice/app.service","gids":[1000],"uid":1000,"unit":"app.service"}}
      properties:
        allowed: {"description":"True if a rule allows the request, and its name is not reserved for the daemons or for other nodes.","type":"boolean"}
        applies: {"description":"The names of all rules that apply to the subject.","items":{"type":"string"},"type":"array"}
        rights: {"description":"What those rules allow, without their conditions.","items":{"$ref":"#/components/schemas/AccessRuleView"},"type":"array"}
        rule: {"description":"The name of the first rule that allows the request. Null if there is none.","type":["string","null"]}
        subject: {"$ref":"#/components/schemas/AccessSubject","description":"The process that was checked."}
      required: ["allowed","rule","applies","subject"]
      type: "object"
    AccessCheckRequest:
      additionalProperties: false
      description: "The body of `POST /v1/access/check`. Without `uid`, the check is about the caller."
      examples:
      - {"cgroup":"/system.slice/app.service","gids":[1000],"name":"app/","prefix":true,"right":"write","uid":1000,"unit":"app.service"}
      - {"right":"admin"}
      properties:
        cgroup: {"description":"The control group of that user's process.","type":["string","null"]}
        gids: {"description":"The ids of all groups of that user's process.","items":{"format":"int64","maximum":4294967295,"minimum":0,"type":"integer"},"type":"array"}
        name: {"description":"The name of the key, lock or election. Absent for `admin`.","type":["string","null"]}
        prefix: {"description":"With `read` or `write`: check all keys that begin with `name`.","type":"boolean"}
        right: {"$ref":"#/components/schemas/AccessRight","description":"The right to check."}
        uid: {"description":"The id of the user to check. Default: the caller.","format":"int64","maximum":4294967295,"minimum":0,"type":["integer","null"]}
        unit: {"description":"The systemd unit of that user's process. Default: the unit that `cgroup` names.","type":["string","null"]}
      required: ["right"]
      type: "object"
    AccessRight:
      description: |-
        A right that an access rule can grant.

        - `admin`: Administration of the cluster: members, leader, history, tokens and certificates.
        - `campaign`: Taking part in an election.
        - `lock`: Use of a lock or a barrier.
        - `read`: Reading a key.
        - `write`: Writing or deleting a key.
      enum: ["admin","campaign","lock","read","write"]
      type: "string"
    AccessRuleView:
      description: "An access rule. It applies to a process that meets all its conditions: `uids`, `gids`, `unit` and `cgroup`."
      properties:
        admin: {"description":"True if the process may administer the cluster.","type":"boolean"}
        campaign: {"description":"Patterns for elections in which the process may take part.","items":{"type":"string"},"type":"array"}
        cgroup: {"description":"A control group. The process must be in it or below it.","type":"string"}
        gids: {"description":"Ids of groups. The process must be in all of them.","items":{"format":"int64","type":"integer"},"type":"array"}
        lock: {"description":"Patterns for locks and barriers that the process may use.","items":{"type":"string"},"type":"array"}
        name: {"description":"The name of the rule.","type":"string"}
        read: {"description":"Patterns for keys that the process may read.","items":{"type":"string"},"type":"array"}
        uids: {"description":"Ranges of user ids, each with its first and last id. The user must be in all of these ranges.","items":{"maxItems":2,"minItems":2,"prefixItems":[{"format":"int64","type":"integer"},{"format":"int64","type":"integer"}],"type":"array"},"type":"array"}
        unit: {"description":"A pattern for the systemd unit of the process.","type":"string"}
        write: {"description":"Patterns for keys that the process may write.","items":{"type":"string"},"type":"array"}
      required: ["name","admin"]
      type: "object"
    AccessSubject:
      description: "The properties of a process that access rules look at."
      properties:
        cgroup: {"description":"The control group of the process. Null if unknown.","type":["string","null"]}
        gids: {"description":"The ids of all groups of the process.","items":{"format":"int64","type":"integer"},"type":"array"}
        uid: {"description":"The id of the user.","format":"int64","type":"integer"}
        unit: {"description":"The systemd unit of the process. Null if it has none.","type":["string","null"]}
      required: ["uid","gids","cgroup","unit"]
      type: "object"
    AcquireRequest:
      additionalProperties: false
      description: "The body of `POST /v1/locks/{name}`."
      examples:
      - {"bind":"process","info":"backup of db1","mode":"exclusive","pid":4711,"slots":3,"ttl":"10s","wait":"30s"}
      - {"lease":"1f","wait":"0s"}
      properties:
        bind: {"anyOf":[{"$ref":"#/components/schemas/Bind"},{"type":"null"}],"description":"Determines what keeps the new lease alive. `none` needs a stream. Default: `connection`."}
        info: {"description":"A description for people, which others can read.","type":["string","null"]}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The id of an existing lease under which to hold the lock. Default: a new lease, which `ttl`, `bind` and `pid` describe."}
        mode: {"anyOf":[{"$ref":"#/components/schemas/Mode"},{"type":"null"}],"description":"The mode in which to hold the lock. Default: `exclusive`."}
        pid: {"description":"With `\"bind\": \"process\"`: the pid of the process. Default: the process that made the connection.","format":"int64","maximum":4294967295,"minimum":0,"type":["integer","null"]}
        slots: {"description":"Number of holders that the lock can have at once. All callers must pass the same number. Default: 1.","format":"int64","maximum":10000,"minimum":1,"type":["integer","null"]}
        ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"Time to live of the new lease, from `1s` to `24h`. Default: `10s`."}
        wait: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"The longest time to wait for the lock; `0s` does not wait. Default: no limit."}
      type: "object"
    AddressHolder:
      description: "A service whose leader has a virtual IP, or may be about to add it."
      properties:
        address: {"description":"The lowest of the requested IPs that the service has.","type":"string"}
        node: {"description":"The host of its leader. Null if that is unknown.","type":["string","null"]}
        service: {"description":"The name of the service.","type":"string"}
      required: ["address","service","node"]
      type: "object"
    AddressesAnswer:
      description: "The other services that have one of the requested virtual IPs."
      properties:
        holders: {"description":"One entry for each service, ordered by name.","items":{"$ref":"#/components/schemas/AddressHolder"},"type":"array"}
      required: ["holders"]
      type: "object"
    AgentKeyView:
      description: "The key of an agent token."
      properties:
        agents: {"description":"The number of agents that are connected with it.","format":"int64","type":"integer"}
        key: {"description":"The key, as `quorumd agent-token` prints it.","type":"string"}
        members: {"description":"The names of the members that list the key in this rule.","items":{"type":"string"},"type":"array"}
        rule: {"description":"The name of the rule that lists the key, without `@`.","type":"string"}
        unused_ms: {"description":"The time since an agent was last connected with it, in milliseconds. Absent if none of these members has seen the key since it started.","format":"int64","type":"integer"}
      required: ["rule","key","members","agents"]
      type: "object"
    AgentMemberView:
      description: "One member in the response to `GET /v1/agents`."
      properties:
        error: {"description":"The reason why its agents and keys are missing from the response.","type":"string"}
        name: {"description":"The name of the member.","type":"string"}
        uptime_ms: {"description":"How long it has been recording the use of keys, in milliseconds. Absent after an error.","format":"int64","type":"integer"}
      required: ["name"]
      type: "object"
    AgentView:
      description: "The connection of one agent."
      properties:
        address: {"description":"The IP address from which the member has accepted the connection.","type":"string"}
        connected_ms: {"description":"The age of the connection, in milliseconds.","format":"int64","type":"integer"}
        host: {"description":"The name that the agent gives its host. Absent until its first request.","type":"string"}
        key: {"description":"The key of its token.","type":"string"}
        member: {"description":"The name of its member.","type":"string"}
        open_requests: {"description":"The number of its open requests, including watches and waiters.","format":"int64","type":"integer"}
        outdated_ca: {"description":"True if its token names another CA than the one that has signed the member's certificate.","type":"boolean"}
        refusals: {"description":"The number of requests on this connection that got 429 or 507.","format":"int64","type":"integer"}
        rule: {"description":"The name of its rule, without `@`.","type":"string"}
        version: {"description":"The version that it reports. Absent until its first request.","type":"string"}
      required: ["rule","key","member","address","connected_ms","open_requests","refusals","outdated_ca"]
      type: "object"
    AgentsAnswer:
      description: "The response to `GET /v1/agents`."
      properties:
        agents: {"description":"The connected agents, in order of rule and host. An agent that is changing its member can appear twice, or not at all.","items":{"$ref":"#/components/schemas/AgentView"},"type":"array"}
        disconnected: {"description":"The agents that have leases, but no connection with a member that has responded, in order of rule and host.","items":{"$ref":"#/components/schemas/DisconnectedAgent"},"type":"array"}
        keys: {"description":"The keys that the members list, in order of rule and key.","items":{"$ref":"#/components/schemas/AgentKeyView"},"type":"array"}
        members: {"description":"The members that serve agents, and those that did not respond, in order of their names.","items":{"$ref":"#/components/schemas/AgentMemberView"},"type":"array"}
      required: ["agents","keys","members"]
      type: "object"
    Applied:
      description: |-
        States if a failed write was applied.

        - `maybe`: The write may have been applied. Retry it with the same `Idempotency-Key`.
        - `no`: The write was certainly not applied.
        - `yes`: The write was certainly applied.
      enum: ["maybe","no","yes"]
      type: "string"
    BarrierLeaveAnswer:
      description: "The response to `DELETE /v1/barriers/{name}`."
      examples:
      - {"place":57,"revision":61}
      properties:
        place: {"description":"The number of the queue entry that was removed.","format":"int64","type":"integer"}
        revision: {"description":"The store's revision after the removal.","format":"int64","type":"integer"}
      required: ["place","revision"]
      type: "object"
    BarrierMessage:
      description: "A message to a participant that waits at a barrier."
      examples:
      - {"count":3,"lease":"1f","place":57,"present":2,"state":"waiting"}
      - {"count":3,"place":57,"state":"ready","token":60}
      - {"reason":"the lease could not be confirmed in time","state":"lost"}
      - {"applied":"no","code":"barrier_incomplete","detail":"besides the caller, 1/3 participants arrived in time","state":"error","status":409,"title":"The barrier is not complete"}
      oneOf:
      - $ref: "#/components/schemas/Problem"
        description: "The stream ends for this reason. This is the last message. With code `barrier_incomplete`, the barrier has certainly not released this participant."
        properties:
          state: {"const":"error","type":"string"}
        required: ["state"]
        title: "BarrierMessage error"
        type: "object"
      - description: "The participant has lost its queue entry. This is the last message. The barrier may have released the other participants before."
        properties:
          reason: {"description":"The reason for the loss.","type":"string"}
          state: {"const":"lost","type":"string"}
        required: ["state","reason"]
        title: "BarrierMessage lost"
        type: "object"
      - description: "All participants have arrived, and the barrier has opened for all of them. This is the last message."
        properties:
          count: {"description":"Number of participants that the barrier released.","format":"int64","type":"integer"}
          place: {"description":"The number of the queue entry that this participant had.","format":"int64","type":"integer"}
          state: {"const":"ready","type":"string"}
          token: {"description":"The number of this opening. It is the same for all participants that the barrier released together, and greater for each later opening.","format":"int64","type":"integer"}
        required: ["state","token","count","place"]
        title: "BarrierMessage ready"
        type: "object"
      - description: "The barrier waits for more participants."
        properties:
          count: {"description":"Number of participants that the barrier waits for.","format":"int64","type":"integer"}
          lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that the queue entry belongs to."}
          place: {"description":"The number of this participant's queue entry. A request can remove the participant by this number.","format":"int64","type":"integer"}
          present: {"description":"Number of participants that have arrived, including this one.","format":"int64","type":"integer"}
          state: {"const":"waiting","type":"string"}
        required: ["state","present","count","place","lease"]
        title: "BarrierMessage waiting"
        type: "object"
    BarrierReadyAnswer:
      description: "The only response to a participant that waits under an existing lease, or binds its queue entry to a process. It is sent when the barrier opens."
      examples:
      - {"count":3,"lease":"1f","name":"start","place":57,"revision":60,"token":60}
      - {"count":3,"lease":"20","name_base64":"/w==","place":58,"revision":61,"token":61}
      properties:
        count: {"description":"Number of participants that the barrier released.","format":"int64","type":"integer"}
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that the queue entry belongs to."}
        name: {"description":"The name of the barrier.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        place: {"description":"The number of this participant's queue entry. The entry remains until it is removed or its lease ends.","format":"int64","type":"integer"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        token: {"description":"The number of this opening. It is the same for all participants that the barrier released together, and greater for each later opening.","format":"int64","type":"integer"}
      required: ["token","count","place","lease","revision"]
      type: "object"
    BarrierRequest:
      additionalProperties: false
      description: "The body of `POST /v1/barriers/{name}`."
      examples:
      - {"bind":"process","count":3,"info":"worker 1","pid":4711,"ttl":"10s","wait":"60s"}
      - {"count":3,"lease":"1f"}
      properties:
        bind: {"anyOf":[{"$ref":"#/components/schemas/Bind"},{"type":"null"}],"description":"Determines what keeps the new lease alive: `connection` or `process`. Default: `connection`."}
        count: {"description":"Number of participants that the barrier waits for, from 1 to 1000. All participants must pass the same number.","format":"int64","maximum":1000,"minimum":1,"type":"integer"}
        info: {"description":"A description for people, which others can read.","type":["string","null"]}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The id of an existing lease under which to wait. Default: a new lease, which `ttl`, `bind`, `pid` and `info` describe."}
        pid: {"description":"With `\"bind\": \"process\"`: the pid of the process. Default: the process that made the connection.","format":"int64","maximum":4294967295,"minimum":0,"type":["integer","null"]}
        ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"Time to live of the new lease, from `1s` to `24h`. Default: `10s`."}
        wait: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"The longest time to wait for the other participants. With `0s`, the caller takes part only if it is the last one. Default: no limit."}
      required: ["count"]
      type: "object"
    BarrierView:
      description: "A barrier, as `GET /v1/barriers/{name}` and `GET /v1/barriers` return it."
      examples:
      - {"count":3,"name":"start","ready":[],"revision":57,"waiting":[{"info":"","lease":"1f","node":"n1","pid":4711,"token":57,"uid":1000}]}
      - {"count":null,"name_base64":"/w==","ready":[],"revision":57,"waiting":[]}
      properties:
        count: {"description":"Number of participants that the barrier waits for. Null if it has no participants.","format":"int64","type":["integer","null"]}
        name: {"description":"The name of the barrier.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        ready: {"description":"The participants that the barrier has released and that have not left yet.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        waiting: {"description":"The waiting participants, in order of arrival. The `token` of each is its `place`.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
      required: ["count","waiting","ready","revision"]
      type: "object"
    BarriersAnswer:
      description: "The response to `GET /v1/barriers`."
      examples:
      - {"barriers":[{"count":3,"name":"start","ready":[],"revision":57,"waiting":[{"info":"","lease":"1f","node":"n1","pid":4711,"token":57,"uid":1000}]}],"more":false,"revision":60}
      properties:
        barriers: {"description":"The barriers of this page that have participants, in order of their names.","items":{"$ref":"#/components/schemas/BarrierView"},"type":"array"}
        more: {"description":"True if more barriers follow after the last one of this page.","type":"boolean"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["barriers","more","revision"]
      type: "object"
    Bind:
      description: |-
        Determines what keeps a lease alive.

        - `connection`: The daemon keeps the lease alive until the connection that requested it closes.
        - `node`: The lease of a whole host, which its daemon keeps alive. Only responses contain this value.
        - `none`: The caller keeps the lease alive by sending keepalives.
        - `process`: The daemon keeps the lease alive until a process exits.
      enum: ["connection","node","none","process"]
      type: "string"
    CaAnswer:
      description: "The response to `GET /v1/ca`, `POST /v1/ca/rotate` and `POST /v1/ca/finish`."
      examples:
      - {"members":[{"issuer":"sha256:a90c...","name":"n1","not_after_ms":1767225600000,"waits":false}],"next_pin":"sha256:a90c...","phase":"issue","pin":"sha256:3f1d...","signers":["n1","n2"]}
      properties:
        members: {"description":"The certificates of all members, in order of the members' names.","items":{"$ref":"#/components/schemas/CaMemberView"},"type":"array"}
        next_pin: {"description":"The pin (hash of the public key) of the new CA. Absent if there is no rotation.","type":"string"}
        phase: {"$ref":"#/components/schemas/CaPhase","description":"The phase of the current rotation, which replaces the CA with a new one. Absent if there is none."}
        pin: {"description":"The pin (hash of the public key) of the CA that signs certificates. Absent if unknown.","type":"string"}
        signers: {"description":"The names of the voters that have the key of this CA.","items":{"type":"string"},"type":"array"}
      required: ["signers","members"]
      type: "object"
    CaFinishRequest:
      additionalProperties: false
      description: "The body of `POST /v1/ca/finish`."
      examples:
      - {"force":true}
      properties:
        force: {"description":"Must be true: end the current phase although some members have not completed it.","type":"boolean"}
      type: "object"
    CaMemberView:
      description: "The certificate of a member."
      properties:
        issuer: {"description":"The pin (hash of the public key) of the CA that signed the certificate. Absent if the member has not reported it.","type":"string"}
        name: {"description":"The name of the member.","type":"string"}
        not_after_ms: {"description":"The time at which the certificate expires, in milliseconds since 1970. Absent if the member has not reported it.","format":"int64","type":"integer"}
        waits: {"description":"True if the current phase of the rotation waits for this member.","type":"boolean"}
      required: ["name","waits"]
      type: "object"
    CaPhase:
      description: |-
        The phase of a rotation, which replaces the CA with a new one.

        - `issue`: Every member gets a certificate from the new CA.
        - `retire`: Every member stops trusting the old CA.
        - `trust`: Every member starts trusting the new CA too.
      enum: ["issue","retire","trust"]
      type: "string"
    CampaignRequest:
      additionalProperties: false
      description: "The body of `POST /v1/elections/{name}`."
      examples:
      - {"bind":"process","info":"web1","pid":4711,"ttl":"10s","value":"10.0.0.1:8080","wait":"30s"}
      - {"lease":"1f","value_base64":"/w=="}
      properties:
        bind: {"anyOf":[{"$ref":"#/components/schemas/Bind"},{"type":"null"}],"description":"Determines what keeps the new lease alive. `none` needs a stream. Default: `connection`."}
        info: {"description":"A description for people, which others can read.","type":["string","null"]}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The id of an existing lease under which to campaign. Default: a new lease, which `ttl`, `bind`, `pid` and `info` describe."}
        pid: {"description":"With `\"bind\": \"process\"`: the pid of the process. Default: the process that made the connection.","format":"int64","maximum":4294967295,"minimum":0,"type":["integer","null"]}
        ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"Time to live of the new lease, from `1s` to `24h`. Default: `10s`."}
        value: {"description":"The value that the candidate publishes. Default: empty.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        wait: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"The longest time to wait for leadership; `0s` does not wait. Default: no limit."}
      required: []
      type: "object"
    CandidateState:
      description: |-
        What a host does about a service.

        - `running`: It runs the service or the job.
        - `starting`: It starts the service.
        - `stopping`: It stops the service.
        - `standby`: It is ready to run the service. For jobs and files: its last run has succeeded.
        - `following`: It will run the service when it has what the service `follows`.
        - `unfit`: It cannot run the service. For jobs and files: its last run has failed.
        - `interrupted`: Its last run of a job was stopped.
        - `rebooting`: It has shut down a moment ago, or has a reboot slot.
        - `drained`: It is drained.
        - `absent`: It should be a standby, but is not in the queue: the host or its supervisor is down.
      enum: ["running","starting","stopping","standby","following","unfit","interrupted","rebooting","drained","absent"]
      type: "string"
    CandidateView:
      description: "A host that is set up to run a service."
      properties:
        detail: {"description":"The reason for that, such as the exit status of a check. May be empty.","type":"string"}
        failure: {"anyOf":[{"$ref":"#/components/schemas/ServiceFailure"},{"type":"null"}],"description":"The last failure of the service on this host. Null if there was none."}
        host: {"description":"The name of its node.","type":"string"}
        situation: {"$ref":"#/components/schemas/Situation","description":"What the `detail` means for programs. Missing if it is only for people."}
        state: {"$ref":"#/components/schemas/CandidateState","description":"What it does about the service."}
        unreachable: {"$ref":"#/components/schemas/Unreachable","description":"Present if it holds the lock or leads the election, and the cluster cannot reach it."}
      required: ["host","state","detail","failure"]
      type: "object"
    CauseCode:
      description: |-
        A cause of an end that programs can tell apart.

        - `not_started`: A supervisor has released the lock without starting anything.
        - `renewed_late`: A supervisor has released the lock after a late renewal.
        - `time_up`: The time of a timed lock was over before its holder released it.
      enum: ["not_started","renewed_late","time_up"]
      type: "string"
    CertificateView:
      description: "A certificate that a node uses."
      properties:
        not_after_ms: {"description":"When the certificate expires, in milliseconds since 1970.","format":"int64","type":"integer"}
        own: {"description":"True for the certificate of the node, false for the certificate of a trusted CA.","type":"boolean"}
        subject: {"description":"The subject of the certificate.","type":"string"}
      required: ["own","subject","not_after_ms"]
      type: "object"
    ChangeDone:
      description: "The result of a completed change of members."
      examples:
      - {"index":14,"learners":{},"voters":{"n1":"4be1f0c27d3a9e55"},"warnings":[]}
      properties:
        index: {"description":"The log index of the entry that set the new members.","format":"int64","type":"integer"}
        learners: {"additionalProperties":{"$ref":"#/components/schemas/Incarnation"},"description":"The incarnation of each learner, by name.","type":"object"}
        voters: {"additionalProperties":{"$ref":"#/components/schemas/Incarnation"},"description":"The incarnation of each voter, by name.","type":"object"}
        warnings: {"description":"Advice for the operator, such as to use an odd number of voters.","items":{"type":"string"},"type":"array"}
      required: ["index","voters","learners","warnings"]
      type: "object"
    ChangePhase:
      description: |-
        The phase of a change of members.

        - `catching_up`: The new voters receive the log. They get their votes when they have caught up.
        - `joint`: The new members are in force, but the change is not committed, or still needs a majority of the previous voters too.
      enum: ["catching_up","joint"]
      type: "string"
    ChangedKey:
      description: "A key that has changed since a revision."
      properties:
        current: {"$ref":"#/components/schemas/KeyChange","description":"The last change of the key."}
        former: {"$ref":"#/components/schemas/KeyChange","description":"The change whose value the key had at that revision. Absent if it had none, or if `lost`."}
        key: {"description":"The name of the key.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        lost: {"description":"True if the state of the key at that revision is no longer remembered.","type":"boolean"}
      required: ["current","lost"]
      type: "object"
    ClusterAnswer:
      description: "The response to `GET /v1/cluster`, with what the leader knows about members that are down."
      examples:
      - {"members":[{"address":"10.0.0.2:7400","clock_difference_ms":0,"error":"it did not answer in time","name":"n2","role":"learner","status":null}],"node":"n1"}
      properties:
        members: {"description":"All members, in order of their names.","items":{"$ref":"#/components/schemas/ClusterMemberView"},"type":"array"}
        node: {"description":"The name of the node that queried all members.","type":"string"}
        silent: {"description":"Up to 100 members that do not respond to the leader, and all that have left. Absent if there are none.","items":{"$ref":"#/components/schemas/SilentMember"},"type":"array"}
      required: ["node","members"]
      type: "object"
    ClusterMemberView:
      description: "One member in the response to `GET /v1/cluster`."
      properties:
        address: {"description":"The address at which other members connect to this one: `host:port`.","type":"string"}
        clock_difference_ms: {"description":"How far the clock of the member is ahead of the clock of the querying node, in milliseconds. Negative if it is behind. 0 if the difference is not longer than the request.","format":"int64","type":"integer"}
        error: {"description":"The reason why the member did not respond. Null if it responded.","type":["string","null"]}
        name: {"description":"The name of the member.","type":"string"}
        role: {"$ref":"#/components/schemas/MemberRole","description":"The role of the member."}
        status: {"anyOf":[{"$ref":"#/components/schemas/StatusAnswer"},{"type":"null"}],"description":"The member's own status. Null if the member did not respond. `members` is empty, `links` contains only broken connections, and `health` does not repeat them."}
      required: ["name","role","address","status","error","clock_difference_ms"]
      type: "object"
    Code:
      description: |-
        The kind of an error, with the HTTP status that it has.

        - `barrier_incomplete`: 409: too few participants arrived at the barrier in time.
        - `compacted`: 410: the history no longer contains the revision, or the revision belongs to another epoch.
        - `conflict`: 409: the request contradicts the current state, or another change is in progress.
        - `forbidden`: 403: the access rules or the cluster do not allow this request.
        - `invalid_request`: 400: the request is malformed. `detail` names the field or parameter.
        - `key_not_found`: 404: the key does not exist.
        - `lagged`: The last message of a stream: the reader was too slow.
        - `lease_not_found`: 404: the lease has ended or never existed.
        - `lock_held`: 409: others hold the lock.
        - `lock_not_held`: 404: no queue entry has this token. 412: the token of a fenced write does not hold.
        - `method_not_allowed`: 405: the path exists, but not with this method.
        - `no_leader`: 503: there is no leader. The request was not applied.
        - `no_such_route`: 404: the path does not exist.
        - `not_ready`: 503: the node is starting or has not caught up yet. The request was not applied.
        - `outcome_unknown`: 504: the write may or may not have been applied.
        - `precondition_failed`: 412: a precondition does not hold, such as `If-Match`.
        - `quota_exceeded`: 507: the store has reached its quota.
        - `shutting_down`: 503, or the last message of a stream: the daemon is stopping.
        - `timeout`: 504: the request was not confirmed in time.
        - `too_large`: 413: the request exceeds a size limit, which `detail` names.
        - `too_many_requests`: 429: too many connections, requests or other items. `detail` names the limit.
        - `unavailable`: 503: the request was not applied, for the reason in `detail`.
      enum: ["barrier_incomplete","compacted","conflict","forbidden","invalid_request","key_not_found","lagged","lease_not_found","lock_held","lock_not_held","method_not_allowed","no_leader","no_such_route","not_ready","outcome_unknown","precondition_failed","quota_exceeded","shutting_down","timeout","too_large","too_many_requests","unavailable"]
      type: "string"
    CompactAnswer:
      description: "The response to `POST /v1/compact`."
      examples:
      - {"compact_revision":40,"revision":43}
      properties:
        compact_revision: {"description":"The oldest revision that can still be read.","format":"int64","type":"integer"}
        revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
      required: ["compact_revision","revision"]
      type: "object"
    CompactRequest:
      additionalProperties: false
      description: "The body of `POST /v1/compact`."
      examples:
      - {"revision":40}
      properties:
        revision: {"description":"The oldest revision that stays readable. The history before it is deleted.","format":"int64","minimum":0,"type":"integer"}
      required: ["revision"]
      type: "object"
    Compare:
      additionalProperties: false
      description: "A condition: a field of a key, compared with a value. The stored value is the left operand."
      examples:
      - {"field":"mod_revision","key":"config/port","op":"==","value":42}
      - {"field":"lease","key":"config/port","op":"!=","value":"0"}
      - {"field":"value","key_base64":"/w==","op":"==","value_base64":"/wA="}
      properties:
        field: {"$ref":"#/components/schemas/Field","description":"The field of the key that is compared."}
        key: {"description":"The key whose field is compared.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        op: {"$ref":"#/components/schemas/CompareOp","description":"The comparison operator."}
        value: {"anyOf":[{"type":"string"},{"description":"A JSON number.","format":"int64","minimum":0,"type":"integer"}],"description":"The right operand: a number for revisions and `version`, an id as a string for `lease`, and a string or `value_base64` for `value`."}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
      required: ["field","op"]
      type: "object"
    CompareOp:
      description: |-
        A comparison operator. The stored value is its left operand.

        - `==`: The stored value is equal.
        - `>`: The stored value is greater.
        - `<`: The stored value is less.
        - `!=`: The stored value is different.
      enum: ["==",">","<","!="]
      type: "string"
    DeleteAnswer:
      description: "The response to a deletion of a key or a prefix."
      examples:
      - {"deleted":1,"revision":43}
      properties:
        deleted: {"description":"Number of keys that were deleted.","format":"int64","type":"integer"}
        revision: {"description":"The store's revision after the deletion.","format":"int64","type":"integer"}
      required: ["deleted","revision"]
      type: "object"
    DiffAnswer:
      description: "The response to `GET /v1/diff`."
      properties:
        compacted: {"description":"True if `since` is compacted, so that deleted keys may be missing.","type":"boolean"}
        epoch_revision: {"description":"The revision at which the cluster was last bootstrapped, restored or recovered.","format":"int64","type":"integer"}
        evicted: {"description":"True if the store has probably dropped keys that were deleted since then, of any prefix.","type":"boolean"}
        keys: {"description":"The keys that have changed, in key order.","items":{"$ref":"#/components/schemas/ChangedKey"},"type":"array"}
        more: {"description":"True if another page follows.","type":"boolean"}
        revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
        unchanged: {"description":"The number of other keys that exist in the range of this page.","format":"int64","type":"integer"}
      required: ["keys","unchanged","more","compacted","evicted","epoch_revision","revision"]
      type: "object"
    DisconnectedAgent:
      description: "An agent that has left leases behind."
      properties:
        held_until_ms: {"description":"When the last of its locks and elections ends, in milliseconds since 1970. Absent until the leader has marked them as unreachable.","format":"int64","type":"integer"}
        host: {"description":"The name that the agent gave its host.","type":"string"}
        leases: {"description":"The number of its leases.","format":"int64","type":"integer"}
        rule: {"description":"The name of its rule, without `@`.","type":"string"}
      required: ["host","rule","leases"]
      type: "object"
    DurationText:
      description: "A duration with units as in systemd.time(7), such as `10s`, `250ms`, `1m30s` or `1.5h`."
      examples:
      - "10s"
      - "250ms"
      - "90s"
      type: "string"
    ElectionMessage:
      description: "A message of `GET /v1/elections/{name}?watch=true`."
      examples:
      - {"leader":{"info":"","lease":"1f","node":"n1","pid":4711,"token":57,"uid":1000,"value":"10.0.0.1:8080"},"revision":57,"type":"leader"}
      - {"revision":60,"type":"progress"}
      - {"code":"shutting_down","detail":"this daemon is stopping: resume later, or on another node","status":503,"title":"Shutting down","type":"error"}
      oneOf:
      - $ref: "#/components/schemas/Problem"
        description: "The stream ends for this reason. This is the last message."
        properties:
          type: {"const":"error","type":"string"}
        required: ["type"]
        title: "ElectionMessage error"
        type: "object"
      - description: "The leader, or the value that it publishes, has changed. The first message is the current leader."
        properties:
          leader: {"anyOf":[{"$ref":"#/components/schemas/Place"},{"type":"null"}],"description":"The queue entry of the leader, with the value that it publishes. Null if there is no leader."}
          revision: {"description":"The store's revision that this message reflects.","format":"int64","type":"integer"}
          type: {"const":"leader","type":"string"}
        required: ["type","leader","revision"]
        title: "ElectionMessage leader"
        type: "object"
      - description: "Nothing has changed. The message shows that the stream is alive."
        properties:
          revision: {"description":"The revision up to which the stream is complete.","format":"int64","type":"integer"}
          type: {"const":"progress","type":"string"}
        required: ["type","revision"]
        title: "ElectionMessage progress"
        type: "object"
    ElectionView:
      description: "An election, as `GET /v1/elections/{name}` and `GET /v1/elections` return it."
      examples:
      - {"candidates":[],"history":[{"end":"node_lost","info":"","node":"n2","pid":4123,"since_ms":1766350000000,"token":55,"uid":1000,"until_ms":1766361600000}],"leader":{"info":"","lease":"1f","node":"n1","pid":4711,"token":57,"uid":1000,"value":"10.0.0.1:8080"},"name":"web","revision":60}
      - {"candidates":[],"leader":null,"name_base64":"/w==","revision":60}
      properties:
        candidates: {"description":"The other candidates, in the order in which they will lead.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
        epoch: {"description":"Only with `wait_after`: the epoch of `revision`.","format":"int64","type":"integer"}
        history: {"description":"The last leaders before the current one, newest first. Absent in `GET /v1/elections`.","items":{"$ref":"#/components/schemas/PastHolder"},"type":"array"}
        leader: {"anyOf":[{"$ref":"#/components/schemas/Place"},{"type":"null"}],"description":"The queue entry of the leader, with the value that it publishes. Null if there is no leader."}
        name: {"description":"The name of the election.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["leader","candidates","revision"]
      type: "object"
    ElectionsAnswer:
      description: "The response to `GET /v1/elections`."
      examples:
      - {"elections":[{"candidates":[],"leader":{"info":"","lease":"1f","node":"n1","pid":4711,"token":57,"uid":1000,"value":"10.0.0.1:8080"},"name":"web","revision":60}],"more":false,"revision":60}
      properties:
        elections: {"description":"The elections of this page that have a leader, in order of their names.","items":{"$ref":"#/components/schemas/ElectionView"},"type":"array"}
        more: {"description":"True if more elections follow after the last one of this page.","type":"boolean"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["elections","more","revision"]
      type: "object"
    EndReason:
      description: |-
        The reason why a holder no longer holds.

        - `exited`: The process of the holder has exited, or its connection was closed.
        - `expired`: The holder has not renewed its lease.
        - `failed`: The holder released the lock because its work failed.
        - `node_lost`: The node of the holder has not renewed the lease: it was down or disconnected.
        - `node_restarted`: The daemon was restarted while the queue entry was bound to a connection.
        - `released`: The holder released the lock.
        - `revoked`: An operator has taken it over, or another user or a user on another node has ended it.
      enum: ["exited","expired","failed","node_lost","node_restarted","released","revoked"]
      type: "string"
    Field:
      description: |-
        The field of a key that is compared. A key that does not exist has 0 in all number fields.

        - `create_revision`: The revision that created the key.
        - `lease`: The lease that the key is attached to; `"0"` if none.
        - `mod_revision`: The revision that last changed the key.
        - `value`: The value of the key. The condition never holds if the key does not exist.
        - `version`: Number of writes since the key was created.
      enum: ["create_revision","lease","mod_revision","value","version"]
      type: "string"
    FileReport:
      description: "The file with which a supervisor has started."
      properties:
        address: {"description":"The first virtual IP of the file, such as `10.0.0.100/24 dev eth0`.","type":["string","null"]}
        edit: {"anyOf":[{"$ref":"#/components/schemas/ServiceFailure"},{"type":"null"}],"description":"Since when and how the file on disk differs from the one that the supervisor runs."}
        has_work: {"description":"True if the file has units or addresses.","type":"boolean"}
        settings: {"additionalProperties":{"type":"string"},"description":"A text for each setting that must be the same on all hosts.","type":"object"}
        since_ms: {"description":"Since when this host has these settings, in milliseconds since 1970. If the previous report has the same settings, its time is kept.","format":"int64","minimum":0,"type":"integer"}
      required: ["settings","since_ms","has_work"]
      type: "object"
    ForgetAnswer:
      description: "The response to `DELETE /v1/log`."
      properties:
        compact_revision: {"description":"The oldest revision that can still be read.","format":"int64","type":"integer"}
        matched: {"description":"False if no such key was remembered, so that nothing was forgotten.","type":"boolean"}
        revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
      required: ["compact_revision","revision","matched"]
      type: "object"
    GrantLeaseRequest:
      additionalProperties: false
      description: "The body of `POST /v1/leases`."
      examples:
      - {"bind":"process","info":"backup of db1","pid":4711,"ttl":"10s"}
      properties:
        bind: {"anyOf":[{"$ref":"#/components/schemas/Bind"},{"type":"null"}],"description":"Determines what keeps the lease alive. Default: `none`."}
        info: {"description":"A description for people, which others can read.","type":["string","null"]}
        pid: {"description":"With `\"bind\": \"process\"`: the pid of the process. Default: the process that made the connection.","format":"int64","maximum":4294967295,"minimum":0,"type":["integer","null"]}
        ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"Time to live: the lease expires if it is not renewed for so long. From `1s` to `24h`; default `10s`."}
      type: "object"
    HealthNote:
      description: "A problem, or a note, that an operator should know about."
      properties:
        code: {"description":"The kind of the problem, such as `no_leader`: `docs/troubleshooting.md` lists them. Notes also have the kinds `foreign_peer`, `handover_ordered`, `handover_wanted`, `join_waits`, `members_differ`, `rebooting` and `reboot_waits`. Later versions may add more.","type":"string"}
        detail: {"description":"A description for people, often with the command that helps.","type":"string"}
        member: {"description":"With `peer_unreachable`: the name of that member.","type":"string"}
        service: {"description":"With `handover_ordered` and `handover_wanted`: the service, as `KIND/NAME`.","type":"string"}
        uid: {"description":"If a limit is nearly reached: the id of the user who has most.","format":"int64","type":"integer"}
      required: ["code","detail"]
      type: "object"
    HeldAnswer:
      description: "The only response to a caller that acquires a lock or an election under an existing lease, or binds it to a process. It is sent when the caller becomes the holder."
      examples:
      - {"lease":"20","name":"backup","revision":60,"token":58,"valid_for_ms":9375}
      - {"lease":"21","name_base64":"/w==","revision":61,"token":59,"valid_for_ms":9375}
      properties:
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that the queue entry belongs to."}
        name: {"description":"The name of the lock or election.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        token: {"description":"The fencing token of the queue entry. Every later holder has a greater one.","format":"int64","type":"integer"}
        valid_for_ms: {"description":"Time in milliseconds, from this response on, during which the caller may rely on being the holder.","format":"int64","type":"integer"}
      required: ["token","lease","valid_for_ms","revision"]
      type: "object"
    HexId:
      description: "An id or a hash: 1 to 16 lower-case hexadecimal digits."
      examples:
      - "1f"
      maxLength: 16
      pattern: "^[0-9a-f]+$"
      type: "string"
    Incarnation: {"description":"The identity of a node's data directory: 16 lower-case hexadecimal digits with leading zeros, so that two of them can be compared as text.","pattern":"^[0-9a-f]{16}$","type":"string"}
    JoinView:
      description: "A pending join: a host that has used a token, and becomes a member when its daemon responds."
      properties:
        address: {"description":"The address at which the leader dials the host.","type":"string"}
        name: {"description":"The name of the host.","type":"string"}
        token: {"description":"The id of the token that the host used.","type":"string"}
      required: ["name","address","token"]
      type: "object"
    JoinsAnswer:
      description: "The response to `GET /v1/joins`."
      properties:
        joins: {"description":"The pending joins, in order of their names.","items":{"$ref":"#/components/schemas/JoinView"},"type":"array"}
      required: ["joins"]
      type: "object"
    Jump:
      description: "A jump of the revisions that has kept the history of the keys."
      properties:
        epoch: {"description":"The epoch that the jump has ended.","format":"int64","type":"integer"}
        from: {"description":"The last revision of that epoch in this history. Any later write of that epoch is lost.","format":"int64","type":"integer"}
        lost_writes: {"description":"True if the cluster has lost writes that a member had, or cannot rule that out. Revisions up to `from` may then have been issued twice.","type":"boolean"}
        to: {"description":"The revision at which the next epoch began.","format":"int64","type":"integer"}
      required: ["epoch","from","to","lost_writes"]
      type: "object"
    JumpsAnswer:
      description: "The response to `GET /v1/jumps`."
      properties:
        epoch: {"description":"The current epoch.","format":"int64","type":"integer"}
        jumps: {"description":"The jumps since the last restore or recovery, the oldest first. At most the last 1,000.","items":{"$ref":"#/components/schemas/Jump"},"type":"array"}
        rises: {"description":"The rises in the same time, the oldest first. Only the last 1,000 are sure to be kept.","items":{"$ref":"#/components/schemas/Rise"},"type":"array"}
      required: ["epoch","jumps","rises"]
      type: "object"
    KeepaliveAnswer:
      description: "The response to `POST /v1/leases/{id}/keepalive`."
      examples:
      - {"lease":"1f","ttl_ms":10000,"valid_for_ms":9375}
      properties:
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that was renewed."}
        pid_ignored: {"description":"Why `pid` was ignored, for people. The lease then lasts its time to live.","type":"string"}
        ttl_ms: {"description":"Time to live in milliseconds: the lease expires if it is not renewed for so long.","format":"int64","type":"integer"}
        valid_for_ms: {"description":"Time in milliseconds, from this response on, during which nobody else can acquire what the lease protects.","format":"int64","type":"integer"}
        watches_pid: {"description":"True if the exit of the process `pid` ends the lease. Missing without that query parameter.","type":"boolean"}
      required: ["lease","ttl_ms","valid_for_ms"]
      type: "object"
    KeyChange:
      description: "One change of a key."
      properties:
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The lease that the key was attached to by this change. Null if none."}
        node: {"description":"The name of the node that received the request. Null if there was no request, or if that node is no longer a member.","type":["string","null"]}
        revision: {"description":"The revision of the change.","format":"int64","type":"integer"}
        time_ms: {"description":"The time on the leader's clock, in milliseconds since 1970. Null if the change was made in format 1, which stores neither time, node nor user.","format":"int64","type":["integer","null"]}
        type: {"$ref":"#/components/schemas/KeyChangeKind","description":"What happened to the key."}
        uid: {"description":"The id of the user on that node. Null if no user requested the change.","format":"int64","type":["integer","null"]}
        value: {"description":"The new value. Absent if the key was deleted.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
      required: ["revision","type","lease","time_ms","node","uid"]
      type: "object"
    KeyChangeKind:
      description: |-
        What happened to a key.

        - `create`: It was set, and did not exist before.
        - `delete`: It was deleted.
        - `lease_ended`: It was deleted because its lease was revoked, or ended with its process or connection.
        - `lease_expired`: It was deleted because nobody renewed its lease.
        - `put`: It was set.
        - `restore`: It was restored from a backup.
      enum: ["create","delete","lease_ended","lease_expired","put","restore"]
      type: "string"
    KeyName:
      description: "The name of a key in a list: `{\"key\": …}`, or `{\"key_base64\": …}` if it is not valid UTF-8."
      properties:
        key: {"description":"The name of the key.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
      required: []
      type: "object"
    LeadAnswer:
      description: "A granted step, or the response to `GET /v1/lead/{name}` on the leader's host."
      properties:
        name: {"description":"The name of the election.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        pid_ignored: {"description":"Why `pid` was ignored, for people. The grant then lasts its time.","type":"string"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        token: {"description":"The fencing token. It stays the same from step to step, and every later leader has a greater one.","format":"int64","type":"integer"}
        watches_pid: {"description":"True if the exit of the process `pid` ends this grant. Missing without `pid`.","type":"boolean"}
      required: ["token","revision"]
      type: "object"
    LeaderAnswer:
      description: "The response to `POST /v1/leader`."
      examples:
      - {"leader":"n2","term":8}
      properties:
        leader: {"description":"The name of the new leader.","type":"string"}
        term: {"description":"The term of the new leader.","format":"int64","type":"integer"}
      required: ["leader","term"]
      type: "object"
    LeaderRequest:
      additionalProperties: false
      description: "The body of `POST /v1/leader`."
      examples:
      - {"to":"n2"}
      properties:
        to: {"description":"The name of the voter that will lead. Default: the voter that is best prepared.","type":["string","null"]}
      type: "object"
    LeaseAnswer:
      description: "The response to `POST /v1/leases` with `bind` `none` or `process`."
      examples:
      - {"bind":"none","lease":"1f","revision":42,"ttl_ms":10000,"valid_for_ms":9375}
      properties:
        bind: {"$ref":"#/components/schemas/Bind","description":"Determines what keeps the lease alive."}
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the new lease."}
        pid_ignored: {"description":"Why `pid` was ignored, for people. The lease then lasts its time to live.","type":"string"}
        revision: {"description":"The store's revision after the lease was granted.","format":"int64","type":"integer"}
        ttl_ms: {"description":"Time to live in milliseconds: the lease expires if it is not renewed for so long.","format":"int64","type":"integer"}
        valid_for_ms: {"description":"Time in milliseconds, from this response on, during which nobody else can acquire what the lease protects.","format":"int64","type":"integer"}
        watches_pid: {"description":"True if the exit of the process `pid` ends the lease. Missing without that query parameter.","type":"boolean"}
      required: ["lease","ttl_ms","valid_for_ms","bind","revision"]
      type: "object"
    LeaseMessage:
      description: "A message about the state of a lease. `GET /v1/leases/{id}/events` streams them, and so does `POST /v1/leases` with `\"bind\": \"connection\"`."
      examples:
      - {"bind":"connection","lease":"1f","revision":42,"state":"active","ttl_ms":10000,"valid_for_ms":9375}
      - {"lease":"1f","reason":"a confirmation of the lease is overdue","state":"at_risk","valid_for_ms":4700}
      - {"lease":"1f","reason":"the lease could not be confirmed in time","state":"lost","valid_for_ms":0}
      properties:
        bind: {"$ref":"#/components/schemas/Bind","description":"Determines what keeps the lease alive. Only in the first message after a grant."}
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease."}
        reason: {"description":"The reason for the state, unless the lease is simply active.","type":"string"}
        revision: {"description":"The store's revision after the grant. Only in the first message after a grant.","format":"int64","type":"integer"}
        state: {"$ref":"#/components/schemas/LeaseState","description":"The state of the lease."}
        ttl_ms: {"description":"Time to live in milliseconds. Only in the first message after a grant.","format":"int64","type":"integer"}
        valid_for_ms: {"description":"Time in milliseconds, from this message on, during which nobody else can acquire what the lease protects. 0 if the state is `lost` or `error`, or if this node has given no lease deadline.","format":"int64","type":"integer"}
      required: ["state","lease","valid_for_ms"]
      type: "object"
    LeaseState:
      description: |-
        The state of a lease.

        - `active`: The lease is valid.
        - `at_risk`: The lease is valid, but its renewal is overdue, or an operator has taken it over.
        - `error`: The stream ends for another reason, such as a stop of the daemon. The lease continues, unless it is bound to this connection.
        - `lost`: The holder must not rely on the lease any more. This is the last message.
      enum: ["active","at_risk","error","lost"]
      type: "string"
    LeaseView:
      description: "A lease, as `GET /v1/leases/{id}` and `GET /v1/leases` return it."
      examples:
      - {"bind":"process","info":"backup of db1","keys":[{"key":"config/port"}],"lease":"1f","node":"n1","pid":4711,"remaining_ms":8000,"ttl_ms":10000,"uid":1000,"valid_for_ms":7375}
      properties:
        bind: {"$ref":"#/components/schemas/Bind","description":"Determines what keeps the lease alive."}
        info: {"description":"A description for people.","type":"string"}
        keys: {"description":"The keys that are attached to the lease and deleted when it ends. Empty in lists.","items":{"$ref":"#/components/schemas/KeyName"},"type":"array"}
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease."}
        node: {"description":"The name of the node through which the lease was granted. Null if that node is no longer a member.","type":["string","null"]}
        pid: {"description":"The pid of the process that the lease is bound to, or else of the process that requested it. Null if unknown.","format":"int64","type":["integer","null"]}
        remaining_ms: {"description":"Time in milliseconds until the lease expires if it is not renewed. Null if its service is unmanaged, or if the Raft leader does not respond. Lists and local reads count from the last renewal through this node, and have null without a lease deadline that has not passed.","format":"int64","type":["integer","null"]}
        taken_over: {"description":"True if an operator has taken the lease over, so that it is not renewed any more.","type":"boolean"}
        timed: {"$ref":"#/components/schemas/Timed","description":"Present for a timed lock, except in the messages of a stream. `GET /v1/elections/{name}` also sets it for a candidate that leads in steps."}
        ttl_ms: {"description":"Time to live in milliseconds: the lease expires if it is not renewed for so long.","format":"int64","type":"integer"}
        uid: {"description":"The id of the user who requested the lease.","format":"int64","type":"integer"}
        valid_for_ms: {"description":"Time in milliseconds until the lease deadline, before which no other caller can acquire what the lease protects. 0 if the deadline has passed, null if this node has given none.","format":"int64","type":["integer","null"]}
      required: ["lease","ttl_ms","remaining_ms","valid_for_ms","bind","node","pid","uid","info","keys"]
      type: "object"
    LeasesAnswer:
      description: "The response to `GET /v1/leases`."
      examples:
      - {"leases":[{"bind":"process","info":"backup of db1","keys":[],"lease":"1f","node":"n1","pid":4711,"remaining_ms":8000,"ttl_ms":10000,"uid":1000,"valid_for_ms":7375}],"more":false,"revision":60}
      properties:
        leases: {"description":"The leases of this page, in order of their ids, without their keys.","items":{"$ref":"#/components/schemas/LeaseView"},"type":"array"}
        more: {"description":"True if more leases follow after the last one of this page.","type":"boolean"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["leases","more","revision"]
      type: "object"
    LeaveAnswer:
      description: "The response to `DELETE /v1/lead/{name}`."
      properties:
        released: {"description":"False if the candidate was not in the queue.","type":"boolean"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["released","revision"]
      type: "object"
    LinkView:
      description: "The connection from this node to another member."
      properties:
        connected: {"description":"True if the connection is open.","type":"boolean"}
        last_error: {"description":"The last error of the connection. Null if there was none.","type":["string","null"]}
        name: {"description":"The name of the other member.","type":"string"}
      required: ["name","connected","last_error"]
      type: "object"
    ListAnswer:
      description: "The response to `GET /v1/kv`, which has an epoch if it was a long poll."
      examples:
      - {"count":1,"keys":[{"create_revision":12,"key":"config/port","lease":null,"mod_revision":42,"value":"8080","version":3}],"more":false,"revision":42}
      properties:
        count: {"description":"Number of keys on this page. With `count_only`: number of all keys that have the prefix.","format":"int64","type":"integer"}
        epoch: {"description":"Only with `wait_after`: the epoch of `revision`. Pass both to the next request.","format":"int64","type":"integer"}
        keys: {"description":"The keys of this page, in byte order. Empty with `count_only`.","items":{"$ref":"#/components/schemas/Record"},"type":"array"}
        more: {"description":"True if more keys follow after the last one of this page.","type":"boolean"}
        revision: {"description":"The revision that was read. Pass it as `revision` to read the next page of the same state.","format":"int64","type":"integer"}
      required: ["revision","count","keys","more"]
      type: "object"
    LockView:
      description: "A lock, as `GET /v1/locks/{name}` and `GET /v1/locks` return it."
      examples:
      - {"history":[{"end":"node_lost","info":"","node":"n2","pid":4123,"since_ms":1766350000000,"token":55,"uid":1000,"until_ms":1766361600000}],"holders":[{"info":"backup of db1","lease":"1f","mode":"exclusive","node":"n1","pid":4711,"token":57,"uid":1000}],"name":"backup","revision":60,"slots":1,"waiters":[]}
      - {"holders":[],"name_base64":"/w==","revision":60,"slots":1,"waiters":[]}
      properties:
        history: {"description":"The last holders before the current ones, newest first. Absent in `GET /v1/locks`.","items":{"$ref":"#/components/schemas/PastHolder"},"type":"array"}
        holders: {"description":"The holders of the lock, oldest first.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
        name: {"description":"The name of the lock.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        slots: {"description":"Number of holders that the lock can have at once. 1 if nobody holds or waits.","format":"int64","type":"integer"}
        waiters: {"description":"The waiters, in the order in which they will acquire the lock.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
      required: ["slots","holders","waiters","revision"]
      type: "object"
    LocksAnswer:
      description: "The response to `GET /v1/locks`."
      examples:
      - {"locks":[{"holders":[{"info":"backup of db1","lease":"1f","mode":"exclusive","node":"n1","pid":4711,"token":57,"uid":1000}],"name":"backup","revision":60,"slots":1,"waiters":[]}],"more":false,"revision":60}
      properties:
        locks: {"description":"The locks of this page that somebody holds or waits for, in order of their names.","items":{"$ref":"#/components/schemas/LockView"},"type":"array"}
        more: {"description":"True if more locks follow after the last one of this page.","type":"boolean"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
      required: ["locks","more","revision"]
      type: "object"
    LogAnswer:
      description: "The response to `GET /v1/log/{key}`."
      properties:
        changes: {"description":"The changes, the newest first, without a gap. Empty if none is remembered.","items":{"$ref":"#/components/schemas/KeyChange"},"type":"array"}
        more: {"description":"True if older changes are remembered too.","type":"boolean"}
        revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
      required: ["changes","more","revision"]
      type: "object"
    MemberAddress:
      additionalProperties: false
      description: "The name and the address of a node."
      properties:
        address: {"description":"The address at which other members connect to the node: `host:port`.","type":"string"}
        name: {"description":"The name of the node, as in its certificate.","type":"string"}
      required: ["name","address"]
      type: "object"
    MemberRole:
      description: |-
        The role of a member.

        - `learner`: The member receives the log but does not vote.
        - `voter`: The member votes.
      enum: ["learner","voter"]
      type: "string"
    MemberView:
      description: "A member of the cluster."
      properties:
        active: {"description":"True if the member responded to the leader recently. Other nodes than the leader set it only in their status, and only to false.","type":"boolean"}
        address: {"description":"The address at which other members connect to this one: `host:port`.","type":"string"}
        becomes: {"$ref":"#/components/schemas/RoleAfterChange","description":"The role that the member will have after the current change. Absent if its role does not change."}
        incarnation: {"$ref":"#/components/schemas/Incarnation","description":"The incarnation of the member: the identity of its data directory."}
        leader: {"description":"True if this member is the leader.","type":"boolean"}
        matched_index: {"description":"The last log index that is known to be durable on this member. Only in the leader's response.","format":"int64","type":"integer"}
        name: {"description":"The name of the member. While a member is being replaced, the old and the new one have the same name.","type":"string"}
        role: {"$ref":"#/components/schemas/MemberRole","description":"The role of the member."}
      required: ["name","incarnation","role","address","leader"]
      type: "object"
    MembersAnswer:
      description: "The response to `GET /v1/members`."
      examples:
      - {"index":12,"joint":false,"members":[{"active":true,"address":"10.0.0.1:7400","incarnation":"4be1f0c27d3a9e55","leader":true,"matched_index":90,"name":"n1","role":"voter"}],"newcomers":[{"caught_up":false,"connected":true,"incarnation":"07c1d2aa90b3e4f8","last_index":90,"matched_index":40,"name":"n4","snapshot":false}],"phase":"catching_up","revision":42}
      properties:
        index: {"description":"The log index of the entry that set these members.","format":"int64","type":"integer"}
        joint: {"description":"True while decisions need a majority of both the previous and the new voters.","type":"boolean"}
        members: {"description":"The members, in order of their names.","items":{"$ref":"#/components/schemas/MemberView"},"type":"array"}
        newcomers: {"description":"The members that will vote but do not yet. Only in the leader's response.","items":{"$ref":"#/components/schemas/NewcomerView"},"type":"array"}
        phase: {"$ref":"#/components/schemas/ChangePhase","description":"The phase of the current change. Absent if there is none."}
        revision: {"description":"The store's revision.","format":"int64","type":"integer"}
      required: ["members","joint","index","revision"]
      type: "object"
    MembersMessage:
      description: "A message about the progress of `PUT /v1/members`."
      examples:
      - {"index":12,"members":[{"caught_up":false,"connected":true,"incarnation":"07c1d2aa90b3e4f8","last_index":90,"matched_index":40,"name":"n4","snapshot":false}],"state":"catching_up","waits":"the leader gets no answer from these new voters: n4"}
      - {"index":13,"state":"joint"}
      - {"index":14,"learners":{},"state":"done","voters":{"n1":"4be1f0c27d3a9e55"},"warnings":[]}
      - {"code":"shutting_down","detail":"this daemon is stopping: resume later, or on another node","state":"error","status":503,"title":"Shutting down"}
      oneOf:
      - description: "The new voters receive the log. They get their votes when they have caught up."
        properties:
          index: {"description":"The log index of the entry that set the current members.","format":"int64","type":"integer"}
          members: {"description":"The progress of each new voter.","items":{"$ref":"#/components/schemas/NewcomerView"},"type":"array"}
          state: {"const":"catching_up","type":"string"}
          waits: {"description":"The condition that the change waits for, with advice. Absent if no operator has to act.","type":"string"}
        required: ["state","index","members"]
        title: "MembersMessage catching_up"
        type: "object"
      - $ref: "#/components/schemas/ChangeDone"
        description: "The change is complete. This is the last message."
        properties:
          state: {"const":"done","type":"string"}
        required: ["state"]
        title: "MembersMessage done"
        type: "object"
      - $ref: "#/components/schemas/Problem"
        description: "The change failed, or its outcome is unknown. This is the last message."
        properties:
          state: {"const":"error","type":"string"}
        required: ["state"]
        title: "MembersMessage error"
        type: "object"
      - description: "The new members are in force, but the change is not committed, or still needs a majority of the previous voters too."
        properties:
          index: {"description":"The log index of the entry that set the current members.","format":"int64","type":"integer"}
          state: {"const":"joint","type":"string"}
          waits: {"description":"The condition that the change waits for, with advice. Absent if no operator has to act.","type":"string"}
        required: ["state","index"]
        title: "MembersMessage joint"
        type: "object"
    MembersRequest:
      additionalProperties: false
      description: "The body of `PUT /v1/members`: all members to have after the change."
      examples:
      - {"force":false,"index":12,"learners":["n3"],"supersede":false,"voters":["n1","n2",{"address":"10.0.0.4:7400","name":"n4"}]}
      properties:
        force: {"description":"Change the membership even if too few of the new voters are reachable to form a quorum.","type":"boolean"}
        index: {"description":"The `index` of the members that the request is based on. The request fails if they have changed since then. Default: the current members.","format":"int64","minimum":0,"type":["integer","null"]}
        learners: {"description":"All members that will receive the log but not vote.","items":{"$ref":"#/components/schemas/WantedMember"},"type":"array"}
        supersede: {"description":"Replace a current change whose new voters have not caught up yet.","type":"boolean"}
        voters: {"description":"All members that will vote.","items":{"$ref":"#/components/schemas/WantedMember"},"type":"array"}
      type: "object"
    Mode:
      description: |-
        The mode in which a lock is held.

        - `exclusive`: The lock has only as many holders as slots, usually one.
        - `shared`: Any number of shared holders can hold the lock together.
      enum: ["exclusive","shared"]
      type: "string"
    NewcomerView:
      description: "The progress of a member that will vote but does not yet."
      properties:
        caught_up: {"description":"True if the member has caught up with the log, so that it may vote.","type":"boolean"}
        connected: {"description":"True if the member responds to the leader.","type":"boolean"}
        incarnation: {"$ref":"#/components/schemas/Incarnation","description":"The incarnation of the member: the identity of its data directory."}
        last_index: {"description":"The last log index of the leader.","format":"int64","type":"integer"}
        matched_index: {"description":"The last log index that is known to be durable on this member.","format":"int64","type":"integer"}
        name: {"description":"The name of the member.","type":"string"}
        snapshot: {"description":"True if the member needs a snapshot of the state before it can receive the log.","type":"boolean"}
      required: ["name","incarnation","connected","matched_index","last_index","snapshot","caught_up"]
      type: "object"
    NodeRole:
      description: |-
        The role of a node in consensus.

        - `candidate`: The node requests votes in order to become the leader.
        - `follower`: The node follows a leader, or waits for one.
        - `leader`: The node is the leader.
        - `learner`: The node receives the log but does not vote.
        - `none`: The node has no role yet: it is starting, or waits to be added to the cluster.
        - `pre_candidate`: The node asks the other voters whether they would vote for it. Its term has not changed yet.
      enum: ["candidate","follower","leader","learner","none","pre_candidate"]
      type: "string"
    NodeState:
      description: |-
        The relation of a node to its cluster.

        - `member`: The node is a member.
        - `removed`: The node was removed from the cluster. The process still runs but serves no requests.
        - `starting`: The node loads its files, or waits for the other members of the first start of the cluster.
        - `waiting_to_be_added`: The cluster does not know the node. An operator must add it.
      enum: ["member","removed","starting","waiting_to_be_added"]
      type: "string"
    PastHolder:
      description: "The time in which somebody held a lock or led an election. It has ended."
      properties:
        cause: {"description":"Why the holder has released it or has failed, if the holder has said so.","type":"string"}
        cause_code: {"$ref":"#/components/schemas/CauseCode","description":"What the `cause` means for programs. Missing if it is only for people."}
        end: {"$ref":"#/components/schemas/EndReason","description":"The reason of the end."}
        info: {"description":"A description for people.","type":"string"}
        node: {"description":"The name of the node through which the lease was granted. Null if that node is no longer a member.","type":["string","null"]}
        pid: {"description":"The pid of the process that the lease was bound to, or else of the process that requested it. Null if unknown.","format":"int64","type":["integer","null"]}
        revoked_by: {"$ref":"#/components/schemas/Revoker","description":"Who ended it. Present only with the reason `revoked`."}
        since_ms: {"description":"When the holder began to hold, in milliseconds since 1970.","format":"int64","type":"integer"}
        token: {"description":"The fencing token of the holder.","format":"int64","type":"integer"}
        uid: {"description":"The id of the user who requested the lease.","format":"int64","type":"integer"}
        until_ms: {"description":"When the holder ceased to hold, in milliseconds since 1970.","format":"int64","type":"integer"}
      required: ["token","node","pid","uid","info","since_ms","until_ms","end"]
      type: "object"
    Place:
      description: "An entry in the queue of a lock, an election or a barrier: one holder or waiter."
      properties:
        info: {"description":"A description for people.","type":"string"}
        joined_ms: {"description":"Only with `joined=true`, for an entry without `since_ms`: when it has joined the queue, in milliseconds since 1970. Absent if that is no longer known.","format":"int64","type":"integer"}
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that the queue entry belongs to. The entry ends with the lease."}
        mode: {"$ref":"#/components/schemas/Mode","description":"The mode in which a lock is held. Absent in other queues."}
        node: {"description":"The name of the node through which the lease was granted. Null if that node is no longer a member.","type":["string","null"]}
        pid: {"description":"The pid of the process that the lease is bound to, or else of the process that requested it. Null if unknown.","format":"int64","type":["integer","null"]}
        preempts: {"description":"True if supervised work with a lower priority stops for this entry.","type":"boolean"}
        priority: {"description":"The priority of a supervisor, which the queue itself ignores. Higher is better. Absent if 0.","format":"int64","maximum":65535,"minimum":0,"type":"integer"}
        since_ms: {"description":"When the caller became the holder, in milliseconds since 1970. Absent for waiters, for shared locks, and in barriers.","format":"int64","type":"integer"}
        taken_over: {"description":"True if an operator has taken the lease over, so that it is not renewed any more. Absent in the messages of a stream.","type":"boolean"}
        timed: {"$ref":"#/components/schemas/Timed","description":"Present for a timed lock, except in the messages of a stream. `GET /v1/elections/{name}` also sets it for a candidate that leads in steps."}
        token: {"description":"The fencing token of the queue entry. Every later entry has a greater one.","format":"int64","type":"integer"}
        uid: {"description":"The id of the user who requested the lease. Null if the lease has ended.","format":"int64","type":["integer","null"]}
        unreachable: {"$ref":"#/components/schemas/Unreachable","description":"Present while the cluster cannot reach the entry's host, except in the messages of a stream."}
        value: {"description":"The value that a candidate of an election publishes. Absent in other queues.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
      required: ["token","lease","node","pid","uid","info"]
      type: "object"
    PlaceMessage:
      description: "A message to a caller that waits for a lock or an election, or holds it."
      examples:
      - {"holders":[{"info":"backup of db1","lease":"1f","mode":"exclusive","node":"n1","pid":4711,"token":57,"uid":1000}],"lease":"20","position":2,"state":"waiting","token":58}
      - {"lease":"20","revision":60,"state":"held","token":58,"valid_for_ms":9375}
      - {"lease":"20","revision":60,"state":"leader","token":58,"valid_for_ms":9375}
      - {"lease":"20","reason":"a confirmation of the lease is overdue","state":"at_risk","token":58,"valid_for_ms":4700}
      - {"reason":"the lease could not be confirmed in time","state":"lost"}
      - {"applied":"no","code":"lock_held","detail":"another caller is the holder","holders":[{"info":"backup of db1","lease":"1f","mode":"exclusive","node":"n1","pid":4711,"token":57,"uid":1000}],"state":"error","status":409,"title":"Held by others"}
      oneOf:
      - description: "The caller is still the holder, but the renewal of its lease is overdue, or an operator has taken the lease over."
        properties:
          lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease."}
          reason: {"description":"The reason why the lease is at risk.","type":"string"}
          state: {"const":"at_risk","type":"string"}
          taken_over: {"description":"True if an operator has taken the lease over, so that `valid_for_ms` is final. `reason` names the user.","type":"boolean"}
          token: {"description":"The fencing token of the queue entry.","format":"int64","type":"integer"}
          valid_for_ms: {"description":"Time in milliseconds, from this message on, during which the caller may rely on being the holder.","format":"int64","type":"integer"}
        required: ["state","token","lease","valid_for_ms"]
        title: "PlaceMessage at_risk"
        type: "object"
      - $ref: "#/components/schemas/Problem"
        description: "The stream ends for this reason. This is the last message. A caller under an existing lease may still be the holder, for example if the daemon stops."
        properties:
          state: {"const":"error","type":"string"}
        required: ["state"]
        title: "PlaceMessage error"
        type: "object"
      - description: "The lock is held. The message is repeated with a new `valid_for_ms` as long as that is true."
        properties:
          lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease."}
          revision: {"description":"The store's revision that this message reflects.","format":"int64","type":"integer"}
          state: {"const":"held","type":"string"}
          token: {"description":"The fencing token of the queue entry. Every later holder has a greater one.","format":"int64","type":"integer"}
          valid_for_ms: {"description":"Time in milliseconds, from this message on, during which the caller may rely on being the holder.","format":"int64","type":"integer"}
        required: ["state","token","lease","valid_for_ms","revision"]
        title: "PlaceMessage held"
        type: "object"
      - description: "The election is won. The message is repeated with a new `valid_for_ms` as long as that is true."
        properties:
          lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease."}
          revision: {"description":"The store's revision that this message reflects.","format":"int64","type":"integer"}
          state: {"const":"leader","type":"string"}
          token: {"description":"The fencing token of the queue entry. Every later leader has a greater one.","format":"int64","type":"integer"}
          valid_for_ms: {"description":"Time in milliseconds, from this message on, during which the caller may rely on being the holder.","format":"int64","type":"integer"}
        required: ["state","token","lease","valid_for_ms","revision"]
        title: "PlaceMessage leader"
        type: "object"
      - description: "The caller no longer holds the lock or leads the election. This is the last message."
        properties:
          reason: {"description":"The reason for the loss.","type":"string"}
          state: {"const":"lost","type":"string"}
        required: ["state","reason"]
        title: "PlaceMessage lost"
        type: "object"
      - description: "The caller is waiting in the queue."
        properties:
          holder_count: {"description":"The number of all holders. Absent if `holders` has all of them.","format":"int64","type":"integer"}
          holders: {"description":"The oldest of the current holders, at most 10.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
          lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that the queue entry belongs to."}
          position: {"description":"Number of entries that must leave the queue before this one becomes the holder; at least 1.","format":"int64","type":"integer"}
          state: {"const":"waiting","type":"string"}
          token: {"description":"The token of the queue entry. It is the fencing token once the caller is the holder.","format":"int64","type":"integer"}
        required: ["state","position","token","lease","holders"]
        title: "PlaceMessage waiting"
        type: "object"
    PrefixChange:
      description: "One change below a prefix."
      properties:
        key: {"description":"The name of the key.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The lease that the key was attached to by this change. Null if none."}
        node: {"description":"The name of the node that received the request. Null if there was no request, or if that node is no longer a member.","type":["string","null"]}
        revision: {"description":"The revision of the change.","format":"int64","type":"integer"}
        time_ms: {"description":"The time on the leader's clock, in milliseconds since 1970. Null if the change was made in format 1, which stores neither time, node nor user.","format":"int64","type":["integer","null"]}
        type: {"$ref":"#/components/schemas/KeyChangeKind","description":"What happened to the key."}
        uid: {"description":"The id of the user on that node. Null if no user requested the change.","format":"int64","type":["integer","null"]}
        value: {"description":"The new value. Absent if the key was deleted.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
      required: ["revision","type","lease","time_ms","node","uid"]
      type: "object"
    PrefixLogAnswer:
      description: "The response to `GET /v1/log?prefix=`."
      properties:
        changes: {"description":"The changes: the newest revision first, and each revision in key order.","items":{"$ref":"#/components/schemas/PrefixChange"},"type":"array"}
        compacted: {"description":"True if the page reaches into compacted revisions, of which changes may be missing.","type":"boolean"}
        more: {"description":"True if further changes are remembered.","type":"boolean"}
        revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
      required: ["changes","more","compacted","revision"]
      type: "object"
    Problem:
      description: "A description of an error."
      examples:
      - {"applied":"no","code":"precondition_failed","detail":"the key was last changed by revision 42","mod_revision":42,"status":412,"title":"The precondition did not hold","type":"/problems/precondition_failed"}
      - {"applied":"no","code":"lock_held","detail":"another caller is the holder","holders":[{"info":"backup of db1","lease":"1f","mode":"exclusive","node":"n1","pid":4711,"token":57,"uid":1000}],"status":409,"title":"Held by others","type":"/problems/lock_held"}
      - {"code":"compacted","compact_revision":40,"detail":"the oldest readable revision is 40","revision":43,"status":410,"title":"The revision cannot be read","type":"/problems/compacted"}
      - {"code":"forbidden","detail":"no access rule allows this request","rule":"web","status":403,"title":"Not allowed","type":"/problems/forbidden"}
      properties:
        applied: {"$ref":"#/components/schemas/Applied","description":"States if the failed write was applied. Absent for reads."}
        code: {"$ref":"#/components/schemas/Code","description":"The kind of the error, for programs."}
        compact_revision: {"description":"With code `compacted`: the oldest revision that can still be read.","format":"int64","type":"integer"}
        detail: {"description":"A description for people: what happened, why, and often what to do next.","type":"string"}
        holder_count: {"description":"With code `lock_held`: the number of all holders. Absent if `holders` has all of them.","format":"int64","type":"integer"}
        holders: {"description":"With code `lock_held`: the oldest of the current holders, at most 10. From `/v1/lead` also with other codes: the last leader of which the node knows.","items":{"$ref":"#/components/schemas/Place"},"type":"array"}
        mod_revision: {"description":"With code `precondition_failed`: the revision that last changed the key, or 0 if the key does not exist. Absent if the request was not about a key.","format":"int64","type":"integer"}
        revision: {"description":"With code `lagged`: the last revision that was sent. With `key_not_found`: the revision that was read. With `compacted`: the store's newest revision, if known.","format":"int64","type":"integer"}
        rule: {"description":"With code `forbidden`: an access rule that applies to the caller but does not allow the request. Absent if no rule applies.","type":"string"}
        status: {"description":"The HTTP status of the error. In a stream, the status of the response itself is a success.","format":"int64","maximum":65535,"minimum":0,"type":"integer"}
        title: {"description":"A short description of the code.","type":"string"}
        type: {"description":"`/problems/<code>`. In the last message of a stream, `type` is `error` or absent.","type":"string"}
      required: ["title","status","detail","code"]
      type: "object"
    PutAnswer:
      description: "The response to `PUT /v1/kv/{key}`."
      examples:
      - {"create_revision":12,"key":"config/port","mod_revision":42,"revision":42,"version":3}
      - {"create_revision":43,"key_base64":"/w==","mod_revision":43,"revision":43,"version":1}
      properties:
        create_revision: {"description":"The revision that created the key.","format":"int64","type":"integer"}
        key: {"description":"The key that was set.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        mod_revision: {"description":"The revision that last changed the key, which is this write.","format":"int64","type":"integer"}
        revision: {"description":"The store's revision after this write.","format":"int64","type":"integer"}
        version: {"description":"Number of writes since the key was created; 1 if this write created it.","format":"int64","type":"integer"}
      required: ["revision","create_revision","mod_revision","version"]
      type: "object"
    Record:
      description: "A key as it is at one revision. Bytes that are not valid UTF-8 are in `key_base64` and `value_base64`."
      examples:
      - {"create_revision":12,"key":"config/port","lease":null,"mod_revision":42,"value":"8080","version":3}
      - {"create_revision":12,"key_base64":"/w==","lease":null,"mod_revision":42,"value_base64":"/wA=","version":3}
      properties:
        create_revision: {"description":"The revision that created the key. A key that was deleted and set again has a new one.","format":"int64","type":"integer"}
        key: {"description":"The name of the key.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The lease that the key is attached to. The key is deleted when this lease ends. Null if none."}
        mod_revision: {"description":"The revision that last changed the key.","format":"int64","type":"integer"}
        value: {"description":"The value. Absent if only keys were requested.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        version: {"description":"Number of writes since the key was created; 1 after the first.","format":"int64","type":"integer"}
      required: ["create_revision","mod_revision","version","lease"]
      type: "object"
    ReleaseAnswer:
      description: "The response to `DELETE /v1/locks/{name}`, and to `PUT` and `DELETE` of `/v1/elections/{name}`."
      examples:
      - {"revision":61,"token":58}
      properties:
        revision: {"description":"The store's revision after the request.","format":"int64","type":"integer"}
        token: {"description":"The token that the request named.","format":"int64","type":"integer"}
      required: ["token","revision"]
      type: "object"
    ReloadAnswer:
      description: "The response to `POST /v1/reload`, with its warnings."
      examples:
      - {"changed":["access"]}
      properties:
        changed: {"description":"The settings and files that have changed. Empty if nothing has.","items":{"type":"string"},"type":"array"}
        warnings: {"description":"What may be unintended in the current configuration. Absent if there is nothing.","items":{"type":"string"},"type":"array"}
      required: ["changed"]
      type: "object"
    ReportAnswer:
      description: "The result of a change of reports."
      properties:
        hosts: {"description":"The hosts whose reports were changed or removed.","items":{"type":"string"},"type":"array"}
        others_have_work: {"description":"True if another member's file has units or addresses. Present only if the reported file has neither, and another member reports a file.","type":"boolean"}
        renewal_delay_ms: {"description":"How long the election of a Raft leader would delay the renewal of a lease on this host. Present once enough renewals have been measured.","format":"int64","type":"integer"}
      required: ["hosts"]
      type: "object"
    Reservation:
      additionalProperties: false
      description: "The value of a key under `_access/`: a reservation of names for certain nodes."
      examples:
      - {"admin":true,"campaign":["app"],"lock":["app/*"],"nodes":["web*"],"write":["app/**"]}
      properties:
        admin: {"description":"True if only these nodes, and the nodes of similar reservations, may administer the cluster.","type":"boolean"}
        campaign: {"description":"Patterns for elections in which only these nodes may take part.","items":{"type":"string"},"type":"array"}
        lock: {"description":"Patterns for locks that only these nodes may acquire and release.","items":{"type":"string"},"type":"array"}
        nodes: {"description":"Patterns for the names of the nodes.","items":{"type":"string"},"type":"array"}
        write: {"description":"Patterns for keys that only these nodes may write.","items":{"type":"string"},"type":"array"}
      required: ["nodes"]
      type: "object"
    RestoreAnswer:
      description: "The response to `PUT /v1/backup`."
      examples:
      - {"epoch":2,"keys":1234,"revision":1000000300}
      properties:
        epoch: {"description":"The epoch that begins with this revision.","format":"int64","type":"integer"}
        keys: {"description":"The number of keys in the backup.","format":"int64","type":"integer"}
        revision: {"description":"The revision of the restored store.","format":"int64","type":"integer"}
      required: ["keys","revision","epoch"]
      type: "object"
    RevokeAnswer:
      description: "The response to `DELETE /v1/leases/{id}`."
      examples:
      - {"lease":"1f","revision":43}
      properties:
        lease: {"$ref":"#/components/schemas/HexId","description":"The id of the lease that was revoked."}
        revision: {"description":"The store's revision after the lease was revoked.","format":"int64","type":"integer"}
      required: ["lease","revision"]
      type: "object"
    RevokeLeasesAnswer:
      description: "The response to `DELETE /v1/users/{uid}/leases`."
      examples:
      - {"kept":2,"revoked":99000}
      properties:
        kept: {"description":"The number of the user's leases that were kept.","format":"int64","type":"integer"}
        revoked: {"description":"The number of leases that were revoked.","format":"int64","type":"integer"}
      required: ["revoked","kept"]
      type: "object"
    Revoker:
      description: "The user who forcibly released another caller's lock."
      properties:
        node: {"description":"The name of the node that received the request. Null if that node is no longer a member.","type":["string","null"]}
        uid: {"description":"The id of the user.","format":"int64","type":"integer"}
      required: ["node","uid"]
      type: "object"
    Rise:
      description: "A rise of the revisions after a restart of the voters, which has kept the epoch."
      properties:
        from: {"description":"The last revision before the rise. Any write between this revision and `to` is lost.","format":"int64","type":"integer"}
        to: {"description":"The revision after the rise.","format":"int64","type":"integer"}
      required: ["from","to"]
      type: "object"
    RoleAfterChange:
      description: |-
        The role that a member will have after the current change.

        - `learner`: The member will receive the log but not vote.
        - `removed`: The member will be removed.
        - `voter`: The member will vote.
      enum: ["learner","removed","voter"]
      type: "string"
    ServiceFailure:
      description: "A failure of a service on one host."
      properties:
        at_ms: {"description":"When it happened, in milliseconds since 1970.","format":"int64","minimum":0,"type":"integer"}
        detail: {"description":"A description for people.","type":"string"}
      required: ["at_ms","detail"]
      type: "object"
    ServiceKind:
      description: |-
        How an entry of the list is set up.

        - `service`: With a service file.
        - `address`: With an address file. Only reports from before 0.8.0 have this kind.
        - `election`: With `quorumctl elect` or `POST /v1/lead`.
        - `lock`: With `quorumctl lock`.
        - `job`: With `quorumctl once` or `quorumd-once@`.
        - `backup`: With `quorumd-backup.timer`.
        - `files`: With `quorumctl files`.
      enum: ["service","address","election","lock","job","backup","files"]
      type: "string"
    ServiceProblem:
      description: "Something about a service that an operator must attend to."
      properties:
        code: {"$ref":"#/components/schemas/ServiceProblemCode","description":"The kind of problem."}
        detail: {"description":"A description for people.","type":"string"}
      required: ["code","detail"]
      type: "object"
    ServiceProblemCode:
      description: |-
        The kind of a problem.

        - `down`: A service works on no host, and is not paused.
        - `no_standby`: A service has several candidates, but none of them could take it over.
        - `address_conflict`: Another machine answers for a virtual IP of a service.
        - `failed`: A job has failed, a file cannot be rendered, the rollout of a service file is incomplete, the host of a service receives no changes, a former host has failed to stop it, or a service has been unmanaged for a day.
        - `interrupted`: A job was interrupted.
        - `overdue`: A job is overdue.
        - `unreachable`: The cluster cannot reach a host that runs it, and the lease of that host has not ended yet.
      enum: ["down","no_standby","address_conflict","failed","interrupted","overdue","unreachable"]
      type: "string"
    ServiceReport:
      additionalProperties: false
      description: "What a supervisor says about its service on this host."
      properties:
        conflict: {"description":"Describes another machine that answers for a virtual IP of the service.","type":["string","null"]}
        detail: {"description":"The reason for the state.","type":"string"}
        failure: {"anyOf":[{"$ref":"#/components/schemas/ServiceFailure"},{"type":"null"}],"description":"The last failure. If it is missing, that of the previous report is kept."}
        file: {"anyOf":[{"$ref":"#/components/schemas/FileReport"},{"type":"null"}],"description":"The service file that the supervisor runs."}
        follows: {"description":"The lock or election that the service follows, and whose pause therefore stops it.","type":["string","null"]}
        needed_ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"The time to live that the service needs on this host, if its own is too short for the `renewal_delay_ms` of the last response."}
        overdue_at_ms: {"description":"When a job is overdue unless it has run again, or when the last step of an application ends, in milliseconds since 1970.","format":"int64","minimum":0,"type":["integer","null"]}
        since_ms: {"description":"Since when, in milliseconds since 1970.","format":"int64","minimum":0,"type":"integer"}
        state: {"$ref":"#/components/schemas/CandidateState","description":"What this host does."}
      required: ["state","since_ms"]
      type: "object"
    ServiceState:
      description: |-
        What an entry of the list does.

        - `running`: It runs, and passes its check if it has one.
        - `starting`: A host starts it.
        - `stopping`: Its host stops it.
        - `down`: It runs on no host.
        - `paused`: It runs on no host because it is paused, or it is `unmanaged`.
        - `ok`: The last run of a job has succeeded, or all files are up to date.
        - `failed`: The last run of a job has failed, or a file cannot be rendered.
        - `interrupted`: The last run of a job was stopped, or its host has failed.
        - `overdue`: A job should have run again by now.
      enum: ["running","starting","stopping","down","paused","ok","failed","interrupted","overdue"]
      type: "string"
    ServiceView:
      description: "A service, a virtual IP, a job, a set of rendered files, or the nightly backup."
      properties:
        address: {"description":"Its first virtual IP, such as `10.0.0.100/24 dev eth0`. If its host has reported no interface, these are all its IPs, separated by commas. Missing if it has none.","type":"string"}
        candidates: {"description":"All hosts that are set up to run it.","items":{"$ref":"#/components/schemas/CandidateView"},"type":"array"}
        history: {"description":"The hosts that ran it before, the newest first.","items":{"$ref":"#/components/schemas/PastHolder"},"type":"array"}
        hosts: {"description":"The hosts on which it runs. For a job: the host of its last run.","items":{"type":"string"},"type":"array"}
        kind: {"$ref":"#/components/schemas/ServiceKind","description":"How it is set up."}
        name: {"description":"Its name, which is unique within its kind.","type":"string"}
        note: {"description":"What is unusual but intended, such as a pause or a drained standby.","type":["string","null"]}
        problem: {"anyOf":[{"$ref":"#/components/schemas/ServiceProblem"},{"type":"null"}],"description":"What an operator must attend to. Null if all is well."}
        since_ms: {"description":"Since when it has this state, in milliseconds since 1970. Null if unknown.","format":"int64","type":["integer","null"]}
        standbys: {"description":"The hosts that can take it over, the next one first.","items":{"type":"string"},"type":"array"}
        state: {"$ref":"#/components/schemas/ServiceState","description":"What it does now."}
        unmanaged: {"description":"True if the state is `paused` because of `quorumctl unmanage`, so that it may run.","type":"boolean"}
      required: ["kind","name","state","hosts","since_ms","standbys","problem","note","candidates","history"]
      type: "object"
    ServicesAnswer:
      description: "Everything that should run in the cluster."
      properties:
        drained: {"description":"The hosts that are drained.","items":{"type":"string"},"type":"array"}
        paused: {"description":"The names that are paused, but belong to no entry, as after a rebuild from a backup.","items":{"type":"string"},"type":"array"}
        services: {"description":"The entries, ordered by kind and name.","items":{"$ref":"#/components/schemas/ServiceView"},"type":"array"}
        stale: {"description":"True if this node has no leader or has not caught up, so that the list may be out of date.","type":"boolean"}
      required: ["services","drained","stale"]
      type: "object"
    SilentMember:
      description: "A member that does not respond to the leader."
      properties:
        blocks_ca_rotation: {"description":"True if a rotation of the CA waits for the member.","type":"boolean"}
        blocks_format: {"description":"True if the cluster waits for the member before it writes a newer format.","type":"boolean"}
        has_left: {"description":"True if it is an ephemeral learner that has stopped cleanly, so that nothing is wrong.","type":"boolean"}
        has_lost_data: {"description":"True if a daemon without the member's data runs at its address.","type":"boolean"}
        name: {"description":"The name of the member.","type":"string"}
        removed_after_ms: {"description":"For an ephemeral learner, the silence after which it is removed. Null if the member stays.","format":"int64","type":["integer","null"]}
        silent_ms: {"description":"Milliseconds since its last response, or since the leader was elected.","format":"int64","type":"integer"}
      required: ["name","silent_ms","removed_after_ms","blocks_format","blocks_ca_rotation","has_lost_data","has_left"]
      type: "object"
    Situation:
      description: |-
        What sets a host apart from others with the same state.

        - `application`: Its candidates use `POST /v1/lead`, and have no supervisor.
        - `cannot_stop`: Its stop has failed.
        - `not_working`: Its start or stop is an outage.
        - `unmanaged`: Its supervisor leaves the service alone.
      enum: ["application","cannot_stop","not_working","unmanaged"]
      type: "string"
    SnapshotView:
      description: "A snapshot of the state that is being sent to or received from another member."
      properties:
        index: {"description":"The log index up to which the snapshot contains all changes. 0 if not known yet.","format":"int64","type":"integer"}
        member: {"description":"The name of the other member.","type":"string"}
        outgoing: {"description":"True if this node sends the snapshot, false if it receives it.","type":"boolean"}
        phase: {"description":"The phase of the transfer: `waiting`, `transferring`, `installing` or `failed`. A failed transfer is retried.","type":"string"}
        refusal: {"description":"The reason why the last snapshot was rejected. Null if it was not.","type":["string","null"]}
        rows: {"description":"Number of rows in the snapshot.","format":"int64","type":"integer"}
        rows_done: {"description":"Number of rows that the receiver has.","format":"int64","type":"integer"}
      required: ["member","outgoing","phase","index","rows","rows_done","refusal"]
      type: "object"
    StatusAnswer:
      description: "The response to `GET /v1/status`."
      examples:
      - {"applied_index":90,"bound_processes":1,"certificates":[{"not_after_ms":1767225600000,"own":true,"subject":"spiffe://blue/node/n1"}],"cluster":"blue","cluster_id":"5d2c91","commit_index":90,"compact_revision":1,"digest":"8f03b1c2","epoch":1,"format":1,"health":[],"incarnation":"4be1f0c27d3a9e55","leader":"n1","leases":3,"links":[{"connected":false,"last_error":"connection refused","name":"n2"}],"members":[{"active":true,"address":"10.0.0.1:7400","incarnation":"4be1f0c27d3a9e55","leader":true,"matched_index":90,"name":"n1","role":"voter"}],"node":"n1","notes":[],"pending":0,"ready":true,"revision":42,"role":"leader","snapshots":[],"state":"member","storage":{"data_dir":"/var/lib/quorumd","free_bytes":21474836480,"history_bytes":81920,"last_write_ms":2,"live_bytes":40960,"log_bytes":65536,"raft_bytes":1048576,"reserve_bytes":268435456,"state_bytes":2097152},"term":7,"time_ms":1767139200000,"uptime_ms":60000,"version":"0.1.0"}
      properties:
        applied_index: {"description":"The highest log index that this node has applied.","format":"int64","type":"integer"}
        bound_processes: {"description":"Number of processes on this host that have leases bound to them.","format":"int64","type":"integer"}
        certificates: {"description":"The certificates that this node uses: first its own, then those of the trusted authorities.","items":{"$ref":"#/components/schemas/CertificateView"},"type":"array"}
        cluster: {"description":"The name of the cluster.","type":"string"}
        cluster_id: {"$ref":"#/components/schemas/HexId","description":"The id of the cluster."}
        commit_index: {"description":"The highest log index that this node knows to be committed.","format":"int64","type":"integer"}
        compact_revision: {"description":"The oldest revision that can still be read.","format":"int64","type":"integer"}
        digest: {"$ref":"#/components/schemas/HexId","description":"A hash of the whole state. It is equal on all nodes that have the same `applied_index`. Zero for a caller who may not read all keys."}
        epoch: {"description":"The epoch of the store. Revisions of different epochs cannot be compared. `quorumd recover` starts a new epoch.","format":"int64","type":"integer"}
        format: {"description":"The format in which the members write. It rises when all of them run a version that can read the next one.","format":"int64","type":"integer"}
        health: {"description":"Problems that an operator should know about. Empty if there are none.","items":{"$ref":"#/components/schemas/HealthNote"},"type":"array"}
        incarnation: {"$ref":"#/components/schemas/Incarnation","description":"The incarnation of this node: the identity of its data directory."}
        leader: {"description":"The name of the leader. Null if this node knows none.","type":["string","null"]}
        leases: {"description":"Number of leases in the cluster.","format":"int64","type":"integer"}
        links: {"description":"The connections from this node to the other members.","items":{"$ref":"#/components/schemas/LinkView"},"type":"array"}
        members: {"description":"All members of the cluster, in order of their names.","items":{"$ref":"#/components/schemas/MemberView"},"type":"array"}
        node: {"description":"The name of this node.","type":"string"}
        notes: {"description":"Notes that need no action.","items":{"$ref":"#/components/schemas/HealthNote"},"type":"array"}
        pending: {"description":"Number of requests that wait for their outcome on this node.","format":"int64","type":"integer"}
        ready: {"description":"True if there is a leader and this node has caught up with it.","type":"boolean"}
        revision: {"description":"The store's revision on this node.","format":"int64","type":"integer"}
        role: {"$ref":"#/components/schemas/NodeRole","description":"The role of this node in consensus."}
        snapshots: {"description":"The snapshots that this node is sending or receiving.","items":{"$ref":"#/components/schemas/SnapshotView"},"type":"array"}
        state: {"$ref":"#/components/schemas/NodeState","description":"The relation of this node to its cluster."}
        storage: {"$ref":"#/components/schemas/StorageView","description":"The disk space and the memory that this node uses."}
        term: {"description":"The current Raft term.","format":"int64","type":"integer"}
        time_ms: {"description":"The time of day on this node when it responded, in milliseconds since 1970.","format":"int64","type":"integer"}
        uptime_ms: {"description":"Time since the process started, in milliseconds.","format":"int64","type":"integer"}
        version: {"description":"The version of the daemon.","type":"string"}
      required: ["node","incarnation","cluster","cluster_id","version","state","role","leader","term","commit_index","applied_index","revision","compact_revision","epoch","format","ready","uptime_ms","leases","bound_processes","digest","pending","members","links","snapshots","health","notes","storage","certificates","time_ms"]
      type: "object"
    StorageView:
      description: "The disk space and the memory that this node uses."
      properties:
        data_dir: {"description":"The path of the data directory.","type":"string"}
        free_bytes: {"description":"Free space on the disk of the data directory, in bytes. 2^53 - 1 if it reports no size.","format":"int64","type":"integer"}
        history_bytes: {"description":"Memory for the history of changes, in bytes.","format":"int64","type":"integer"}
        last_write_ms: {"description":"Duration of the last write to the log file, in milliseconds, rounded down.","format":"int64","type":"integer"}
        live_bytes: {"description":"Memory for the current keys and values, in bytes.","format":"int64","type":"integer"}
        log_bytes: {"description":"Memory for log entries, in bytes.","format":"int64","type":"integer"}
        raft_bytes: {"description":"Size of the log file in bytes.","format":"int64","type":"integer"}
        reserve_bytes: {"description":"Writes are refused if less than this number of bytes is free on the disk.","format":"int64","type":"integer"}
        state_bytes: {"description":"Size of the state file in bytes.","format":"int64","type":"integer"}
      required: ["data_dir","raft_bytes","state_bytes","free_bytes","reserve_bytes","live_bytes","history_bytes","log_bytes","last_write_ms"]
      type: "object"
    TakeoverAnswer:
      description: "The progress of a takeover."
      examples:
      - {"expires_in_ms":9400,"remaining":1,"revision":60}
      properties:
        expires_in_ms: {"description":"The time in milliseconds until the last of them expires. They can end earlier, and later after a change of the Raft leader or a restart of their daemon.","format":"int64","type":"integer"}
        remaining: {"description":"The number of leases that were taken over and have not ended yet. The takeover is complete when this is 0.","format":"int64","type":"integer"}
        revision: {"description":"The store's revision.","format":"int64","type":"integer"}
        user: {"$ref":"#/components/schemas/RevokeLeasesAnswer","description":"For a `POST` with `uid`: how many of the user's leases were taken over, and how many kept."}
      required: ["remaining","expires_in_ms","revision"]
      type: "object"
    Timed:
      description: "When a timed lock ends, unless it is extended or released. The times are for people: they are milliseconds since 1970 on the Raft leader's clock. Both are absent for a waiter."
      properties:
        ends_at_ms: {"description":"When the granted time is over, to within a second.","format":"int64","type":"integer"}
        expires_at_ms: {"description":"When the lock expires instead, if the daemon that granted it fails or restarts.","format":"int64","type":"integer"}
      type: "object"
    TimedLockAnswer:
      description: "A lock that was granted or extended by `POST /v1/locks/{name}?for=DURATION`."
      properties:
        name: {"description":"The name of the lock.","type":"string"}
        name_base64: {"contentEncoding":"base64","description":"`name` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        pid_ignored: {"description":"Why `pid` was ignored, for people. The grant then lasts its time.","type":"string"}
        revision: {"description":"The store's revision that this response reflects.","format":"int64","type":"integer"}
        token: {"description":"The fencing token, which also extends and releases the lock.","format":"int64","type":"integer"}
        until_ms: {"description":"Nobody else holds the lock until this long after the request was sent.","format":"int64","type":"integer"}
        watches_pid: {"description":"True if the exit of the process `pid` ends this grant. Missing without `pid`.","type":"boolean"}
      required: ["token","until_ms","revision"]
      type: "object"
    TokenAnswer:
      description: "The response to `POST /v1/tokens`."
      examples:
      - {"expires_ms":1767225600000,"hosts_left":0,"id":"k3v9","name":"web2","remaining_ms":3600000,"replace":false,"role":"voter","state":"open","token":"q1.k3v9.example-secret"}
      properties:
        ephemeral_ms: {"description":"The silence after which the token's hosts are removed, in milliseconds. Present for an ephemeral token in the list.","format":"int64","type":"integer"}
        expires_ms: {"description":"The time at which the token expires, in milliseconds since 1970. 2^53 - 1 means never.","format":"int64","type":"integer"}
        hosts_left: {"description":"How many hosts have yet to use the token. 0 if it is used up or revoked.","format":"int64","type":"integer"}
        id: {"description":"The id of the token, with which it can be revoked.","type":"string"}
        name: {"description":"The only name under which a host may join with this token. Absent if any name will do.","type":"string"}
        remaining_ms: {"description":"Time until the token expires, in milliseconds. 0 if it has expired.","format":"int64","type":"integer"}
        replace: {"description":"True if the host will replace the current member that has this name.","type":"boolean"}
        role: {"$ref":"#/components/schemas/MemberRole","description":"The highest role that the host may get: `learner` or `voter`."}
        state: {"$ref":"#/components/schemas/TokenPhase","description":"The state of the token."}
        token: {"description":"The token itself. It is a secret that no later request returns.","type":"string"}
        used_by: {"description":"The name of the host that joined with this token. Absent if none has.","type":"string"}
      required: ["token","id","role","replace","state","expires_ms","remaining_ms","hosts_left"]
      type: "object"
    TokenPhase:
      description: |-
        The state of a join token.

        - `expired`: The token expired before a host used it.
        - `open`: A host can join with the token.
        - `revoked`: The token was revoked.
        - `used`: A host has joined with the token.
      enum: ["expired","open","revoked","used"]
      type: "string"
    TokenRequest:
      additionalProperties: false
      description: "The body of `POST /v1/tokens`."
      examples:
      - {"name":"web2","replace":true,"role":"voter","ttl":"3600s"}
      properties:
        name: {"description":"The only name under which a host may join with this token. Default: any name.","type":["string","null"]}
        replace: {"description":"True if the host will replace the current member that has this name.","type":"boolean"}
        role: {"anyOf":[{"$ref":"#/components/schemas/MemberRole"},{"type":"null"}],"description":"The highest role that the host may get: `learner` or `voter`. Default: `learner`."}
        ttl: {"anyOf":[{"$ref":"#/components/schemas/DurationText"},{"type":"null"}],"description":"Time until the token expires, from `1s` to `24h`. Default: `1h`."}
      type: "object"
    TokenView:
      description: "A join token without its secret."
      examples:
      - {"expires_ms":1767225600000,"hosts_left":0,"id":"k3v9","name":"web2","remaining_ms":3600000,"replace":false,"role":"voter","state":"open"}
      - {"expires_ms":1767225600000,"hosts_left":0,"id":"p7x2","remaining_ms":0,"replace":false,"role":"learner","state":"used","used_by":"web3"}
      properties:
        ephemeral_ms: {"description":"The silence after which the token's hosts are removed, in milliseconds. Present for an ephemeral token in the list.","format":"int64","type":"integer"}
        expires_ms: {"description":"The time at which the token expires, in milliseconds since 1970. 2^53 - 1 means never.","format":"int64","type":"integer"}
        hosts_left: {"description":"How many hosts have yet to use the token. 0 if it is used up or revoked.","format":"int64","type":"integer"}
        id: {"description":"The id of the token, with which it can be revoked.","type":"string"}
        name: {"description":"The only name under which a host may join with this token. Absent if any name will do.","type":"string"}
        remaining_ms: {"description":"Time until the token expires, in milliseconds. 0 if it has expired.","format":"int64","type":"integer"}
        replace: {"description":"True if the host will replace the current member that has this name.","type":"boolean"}
        role: {"$ref":"#/components/schemas/MemberRole","description":"The highest role that the host may get: `learner` or `voter`."}
        state: {"$ref":"#/components/schemas/TokenPhase","description":"The state of the token."}
        used_by: {"description":"The name of the host that joined with this token. Absent if none has.","type":"string"}
      required: ["id","role","replace","state","expires_ms","remaining_ms","hosts_left"]
      type: "object"
    TokensAnswer:
      description: "The response to `GET /v1/tokens`."
      examples:
      - {"tokens":[{"expires_ms":1767225600000,"hosts_left":0,"id":"k3v9","name":"web2","remaining_ms":3600000,"replace":false,"role":"voter","state":"open"}]}
      properties:
        tokens: {"description":"The tokens, in order of their ids.","items":{"$ref":"#/components/schemas/TokenView"},"type":"array"}
      required: ["tokens"]
      type: "object"
    TxnAnswer:
      description: "The response to `POST /v1/txn`."
      examples:
      - {"results":[{"put":{"create_revision":12,"mod_revision":43,"version":4}},{"delete":{"deleted":2}}],"revision":43,"succeeded":true}
      properties:
        results: {"description":"The results of the executed operations, in the same order.","items":{"$ref":"#/components/schemas/TxnResult"},"type":"array"}
        revision: {"description":"The store's revision after the transaction.","format":"int64","type":"integer"}
        succeeded: {"description":"True if all conditions held, so that `then` was executed; false if `else` was.","type":"boolean"}
      required: ["succeeded","revision","results"]
      type: "object"
    TxnOperation:
      additionalProperties: false
      description: "One operation of a transaction: `{\"put\": {…}}`, `{\"delete\": {…}}` or `{\"get\": {…}}`."
      examples:
      - {"put":{"key":"config/port","lease":"1f","value":"8081"}}
      - {"delete":{"prefix":"config/old/"}}
      - {"get":{"key":"config/port"}}
      maxProperties: 1
      minProperties: 1
      properties:
        delete:
          additionalProperties: false
          description: "Deletes a key, or all keys with a prefix, which must not be empty."
          maxProperties: 1
          minProperties: 1
          properties:
            key: {"description":"One key: `{\"key\": …}` or `{\"key_base64\": …}`.","type":"string"}
            key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
            prefix: {"description":"All keys that begin with these bytes: `{\"prefix\": …}` or `{\"prefix_base64\": …}`.","type":"string"}
            prefix_base64: {"contentEncoding":"base64","description":"`prefix` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
          type: "object"
        get:
          additionalProperties: false
          description: "Reads a key, or all keys with a prefix."
          maxProperties: 1
          minProperties: 1
          properties:
            key: {"description":"One key: `{\"key\": …}` or `{\"key_base64\": …}`.","type":"string"}
            key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
            prefix: {"description":"All keys that begin with these bytes: `{\"prefix\": …}` or `{\"prefix_base64\": …}`.","type":"string"}
            prefix_base64: {"contentEncoding":"base64","description":"`prefix` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
          type: "object"
        put:
          additionalProperties: false
          description: "Sets a key."
          properties:
            key: {"description":"The key to set.","type":"string"}
            key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
            lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The lease to attach the key to. The key is deleted when this lease ends."}
            value: {"description":"The new value.","type":"string"}
            value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
          required: []
          type: "object"
      type: "object"
    TxnRequest:
      additionalProperties: false
      description: "The body of `POST /v1/txn`."
      examples:
      - {"else":[{"get":{"key":"config/port"}}],"if":[{"field":"mod_revision","key":"config/port","op":"==","value":42}],"then":[{"put":{"key":"config/port","value":"8081"}},{"delete":{"prefix":"config/old/"}}]}
      properties:
        else: {"description":"The operations to execute if a condition does not hold.","items":{"$ref":"#/components/schemas/TxnOperation"},"type":"array"}
        if: {"description":"The conditions. If all of them hold, `then` is executed, otherwise `else`.","items":{"$ref":"#/components/schemas/Compare"},"type":"array"}
        then: {"description":"The operations to execute if all conditions hold.","items":{"$ref":"#/components/schemas/TxnOperation"},"type":"array"}
      type: "object"
    TxnResult:
      description: "The result of one operation: `{\"put\": {…}}`, `{\"delete\": {…}}` or `{\"get\": {…}}`."
      maxProperties: 1
      minProperties: 1
      properties:
        delete:
          description: "The result of `delete`."
          properties:
            deleted: {"description":"Number of keys that were deleted.","format":"int64","type":"integer"}
          required: ["deleted"]
          type: "object"
        get:
          description: "The result of `get`."
          properties:
            count: {"description":"Number of keys that were read.","format":"int64","type":"integer"}
            keys: {"description":"The keys that were read, in byte order.","items":{"$ref":"#/components/schemas/Record"},"type":"array"}
          required: ["count","keys"]
          type: "object"
        put:
          description: "The result of `put`."
          properties:
            create_revision: {"description":"The revision that created the key.","format":"int64","type":"integer"}
            mod_revision: {"description":"The revision that last changed the key, which is this transaction.","format":"int64","type":"integer"}
            version: {"description":"Number of writes since the key was created; 1 if this transaction created it.","format":"int64","type":"integer"}
          required: ["create_revision","mod_revision","version"]
          type: "object"
      type: "object"
    Unreachable:
      description: "A lease is still valid, but nobody knows whether its holder works: the holder's member does not respond to the leader, or its agent is connected to no member."
      properties:
        lease_ends_ms: {"description":"When the lease ends unless it is renewed, in milliseconds since 1970.","format":"int64","type":"integer"}
        since_ms: {"description":"When the leader noticed it, in milliseconds since 1970.","format":"int64","type":"integer"}
      required: ["since_ms","lease_ends_ms"]
      type: "object"
    WantedMember:
      anyOf: [{"description":"The name of a current member.","type":"string"},{"$ref":"#/components/schemas/MemberAddress","description":"A node to connect to. A new node is added. A member that has a new data directory replaces its old incarnation. A member that is otherwise unchanged gets the new address."}]
      description: "A member of the new membership: the name of a current member, or an object with a name and an address."
      examples:
      - "n1"
      - {"address":"10.0.0.4:7400","name":"n4"}
    WatchEvent:
      description: "The change of one key. After a deletion, only the name of the key is present."
      examples:
      - {"create_revision":12,"key":"config/port","lease":null,"mod_revision":42,"prev":{"create_revision":12,"key":"config/port","lease":null,"mod_revision":12,"value":"80","version":2},"type":"put","value":"8080","version":3}
      - {"key":"config/host","type":"delete"}
      - {"create_revision":12,"key_base64":"/w==","lease":null,"mod_revision":42,"type":"put","value_base64":"/wA=","version":3}
      properties:
        create_revision: {"description":"The revision that created the key. A key that was deleted and set again has a new one.","format":"int64","type":"integer"}
        key: {"description":"The name of the key.","type":"string"}
        key_base64: {"contentEncoding":"base64","description":"`key` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        lease: {"anyOf":[{"$ref":"#/components/schemas/HexId"},{"type":"null"}],"description":"The lease that the key is attached to. The key is deleted when this lease ends. Null if none."}
        mod_revision: {"description":"The revision that last changed the key.","format":"int64","type":"integer"}
        prev: {"anyOf":[{"$ref":"#/components/schemas/Record"},{"type":"null"}],"description":"The key before the change. Only with `prev=true`, and only if the key existed."}
        type: {"$ref":"#/components/schemas/WatchEventKind","description":"The kind of the change."}
        value: {"description":"The value. Absent if only keys were requested.","type":"string"}
        value_base64: {"contentEncoding":"base64","description":"`value` in base64 with padding, for bytes that are not valid UTF-8.","type":"string"}
        version: {"description":"Number of writes since the key was created; 1 after the first.","format":"int64","type":"integer"}
      required: ["type"]
      type: "object"
    WatchEventKind:
      description: |-
        The kind of a change.

        - `delete`: The key was deleted.
        - `put`: The key was set.
      enum: ["delete","put"]
      type: "string"
    WatchMessage:
      description: "A message of `GET /v1/watch`."
      examples:
      - {"epoch":1,"revision":41,"type":"synced"}
      - {"events":[{"create_revision":12,"key":"config/port","lease":null,"mod_revision":42,"type":"put","value":"8080","version":3}],"revision":42,"type":"changes"}
      - {"epoch":1,"keys":[{"create_revision":12,"key":"config/port","lease":null,"mod_revision":42,"value":"8080","version":3}],"more":true,"revision":41,"type":"snapshot"}
      - {"revision":57,"type":"progress"}
      - {"present":false,"type":"leader"}
      - {"compact_revision":90,"revision":120,"type":"resync"}
      - {"code":"lagged","detail":"the reader was too slow","revision":57,"status":503,"title":"The reader is too slow","type":"error"}
      oneOf:
      - description: "All changes of one revision to the watched keys."
        properties:
          events: {"description":"The changes, in the order of the keys.","items":{"$ref":"#/components/schemas/WatchEvent"},"type":"array"}
          revision: {"description":"The revision that made the changes.","format":"int64","type":"integer"}
          type: {"const":"changes","type":"string"}
        required: ["type","revision","events"]
        title: "WatchMessage changes"
        type: "object"
      - $ref: "#/components/schemas/Problem"
        description: "The stream ends for this reason. This is the last message."
        properties:
          type: {"const":"error","type":"string"}
        required: ["type"]
        title: "WatchMessage error"
        type: "object"
      - description: "This node has lost its leader or is behind, so changes may arrive late; or that is over."
        properties:
          present: {"description":"True if there is a leader, and this node applies its changes.","type":"boolean"}
          type: {"const":"leader","type":"string"}
        required: ["type","present"]
        title: "WatchMessage leader"
        type: "object"
      - description: "Nothing has changed for a while. The message shows that the stream is alive."
        properties:
          revision: {"description":"The revision up to which everything was sent. To resume the watch, start after it.","format":"int64","type":"integer"}
          type: {"const":"progress","type":"string"}
        required: ["type","revision"]
        title: "WatchMessage progress"
        type: "object"
      - description: "The reader was too slow, and the history no longer has the next change. A new snapshot follows. Keys that are not in it have been deleted."
        properties:
          compact_revision: {"description":"The oldest revision that can still be read.","format":"int64","type":"integer"}
          revision: {"description":"The store's newest revision.","format":"int64","type":"integer"}
          type: {"const":"resync","type":"string"}
        required: ["type","compact_revision","revision"]
        title: "WatchMessage resync"
        type: "object"
      - description: "A part of the current keys."
        properties:
          epoch: {"description":"The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.","format":"int64","type":"integer"}
          keys: {"description":"The keys of this part, in byte order.","items":{"$ref":"#/components/schemas/Record"},"type":"array"}
          more: {"description":"True if another part follows.","type":"boolean"}
          revision: {"description":"The revision of the whole snapshot.","format":"int64","type":"integer"}
          stale: {"description":"True with `consistency=local`: the leader has not confirmed that the keys are current.","type":"boolean"}
          type: {"const":"snapshot","type":"string"}
        required: ["type","revision","epoch","keys","more"]
        title: "WatchMessage snapshot"
        type: "object"
      - description: "Everything up to this revision was sent. From now on, changes follow as they happen."
        properties:
          epoch: {"description":"The epoch that the revision belongs to. Pass it as `epoch` to resume the watch.","format":"int64","type":"integer"}
          revision: {"description":"The revision up to which everything was sent.","format":"int64","type":"integer"}
          type: {"const":"synced","type":"string"}
        required: ["type","revision","epoch"]
        title: "WatchMessage synced"
        type: "object"
