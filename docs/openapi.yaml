openapi: 3.1.0
info:
  title: formd API
  version: "1"
  description: >-
    The API of a Formation node, on its unix socket and on libp2p streams of
    protocol /formd/api/1/NETWORK. Reads show public, signed state as the
    answering node holds it. Writes carry statements that an owner signed: the
    API can forge nothing. Who calls is proven by the transport: the unix socket
    is the node's operator; a libp2p connection speaks for the owner whose
    session it presented. Errors are application/problem+json with the exit code
    of the command line in "exit". Bodies are at most 1 MiB, except streams.
paths:
  /v1/openapi.yaml:
    get: {summary: This document, responses: {"200": {description: OpenAPI, content: {application/yaml: {}}}}}
  /v1/health:
    get: {summary: Whether the node answers, responses: {"200": {description: ok, content: {application/json: {schema: {$ref: "#/components/schemas/Health"}}}}}}
  /v1/status:
    get: {summary: The swarm at a glance, responses: {"200": {description: counts, content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}}}}
  /v1/node:
    get: {summary: "The answering node, its network and its addresses", responses: {"200": {description: the node, content: {application/json: {schema: {$ref: "#/components/schemas/Self"}}}}}}
  /v1/node/drain:
    post:
      summary: Start or end draining of the node (unix socket only)
      requestBody: {content: {application/json: {schema: {type: object, required: [draining], properties: {draining: {type: boolean}}}}}}
      responses: {"200": {description: the new value, content: {application/json: {schema: {$ref: "#/components/schemas/DrainRequest"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/nodes:
    get: {summary: The machines of the swarm, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Node"}}}}}}}
  /v1/nodes/names:
    get: {summary: The names of the machines that have one, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/NodeName"}}}}}}}
  /v1/nodes/{key}/forget:
    post:
      summary: Take a node out of the network for good (unix socket of a node with the root key only); its key cannot come back
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the node's peer ID}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {drop_bases: {type: boolean, description: the names of bases that the node published count no more}}}}}}
      responses: {"200": {description: the node, content: {application/json: {schema: {$ref: "#/components/schemas/Forgotten"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/nodes/{key}/operator:
    post:
      summary: Say by the root's word whom a node belongs to (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the node's peer ID}]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/NodeOperator"}}}}
      responses: {"200": {description: what holds now, content: {application/json: {schema: {$ref: "#/components/schemas/NodeOperator"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/members:
    get: {summary: "Who is in the network: nodes, owners and operators, by whom they were admitted, their quotas and what they use", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Member"}}}}}}}
  /v1/members/{key}/admit:
    post:
      summary: Admit an owner by the root's word, also one that was removed, or change its quota (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the owner's peer ID}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {role: {enum: [owner, operator]}, quota: {type: object, description: "0 or absent: no bound", properties: {instances: {type: integer, minimum: 0}, replicas: {type: integer, minimum: 0}, cpus: {type: integer, minimum: 0}, memory: {type: integer, minimum: 0}, disk: {type: integer, minimum: 0}}}}}}}}
      responses: {"200": {description: the member, content: {application/json: {schema: {$ref: "#/components/schemas/Member"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/members/{key}/remove:
    post:
      summary: Take a member out of the network (unix socket of a node with the root key only); an owner's instances end, and come back when it is admitted again
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the member's peer ID}]
      responses: {"200": {description: what is left of it, content: {application/json: {schema: {$ref: "#/components/schemas/Member"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/peers:
    get:
      summary: The node's open connections (not on the web address)
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Peer"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/mesh:
    get:
      summary: The node's part in formnet (not on the web address)
      responses: {"200": {description: interface, peers and paths, content: {application/json: {schema: {$ref: "#/components/schemas/Mesh"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/doctor:
    get:
      summary: Self-checks with fixes (not on the web address)
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Check"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/instances:
    get:
      summary: Instances, by ID
      parameters: [{name: owner, in: query, schema: {type: string}, description: an owner's key}]
      responses:
        "200":
          description: a list
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Instance"}}}}
  /v1/instances/{id}:
    get:
      summary: One instance
      parameters: [{$ref: "#/components/parameters/id"}]
      responses:
        "200": {description: the instance, content: {application/json: {schema: {$ref: "#/components/schemas/Instance"}}}}
        "404": {$ref: "#/components/responses/Problem"}
  /v1/instances/{id}/explain:
    get:
      summary: Why each replica is where it is
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: eligible and excluded nodes and the ranking of each slot, content: {application/json: {schema: {$ref: "#/components/schemas/Explain"}}}}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/claims:
    get:
      summary: "The raw claims on an instance and the admissions of their nodes, base64: they prove who runs it"
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/secrets:
    get:
      summary: Names and recipients of an instance's secrets; no answer holds a value (its owner's session)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: secrets, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Secret"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/disks:
    get:
      summary: Disks of an instance's replicas on this node, those that were set aside too (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: disks, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Disk"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/checkpoints:
    post:
      summary: Take, return to or drop a checkpoint of the volumes of a replica on this node (owner's session only); disks lists them
      parameters: [{$ref: "#/components/parameters/id"}]
      requestBody:
        content: {application/json: {schema: {type: object, required: [slot, verb, name], properties: {slot: {type: integer, minimum: 0}, verb: {enum: [take, return, drop, inherit], description: "return and inherit: at the replica's next start"}, name: {type: string, description: "1 to 40 of a-z, 0-9, - and .; for inherit the ID of LeftVolumes"}, why: {type: string, maxLength: 200}}}}}
      responses: {"200": {description: it is done, content: {application/json: {schema: {$ref: "#/components/schemas/CheckpointRequest"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/volumes:
    get:
      summary: Volumes on this node of the caller's deleted instances (owner's session only)
      responses: {"200": {description: volumes, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/LeftVolumes"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/logs:
    get:
      summary: Log lines of a replica on this node, as server-sent events (owner's session only)
      parameters:
        - {$ref: "#/components/parameters/id"}
        - {name: slot, in: query, schema: {type: integer, minimum: 0, default: 0}}
        - {name: tail, in: query, schema: {type: integer, minimum: 0}}
        - {name: follow, in: query, schema: {type: boolean}}
      responses:
        "200": {description: "events {slot, text}", content: {text/event-stream: {schema: {$ref: "#/components/schemas/LogLine"}}}}
        "403": {$ref: "#/components/responses/Problem"}
        "421": {description: "the replica runs elsewhere; nodes names its hosts", content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}}
  /v1/events:
    get:
      summary: Changes of the caller's instances, as server-sent events (owner's session only)
      parameters: [{name: instance, in: query, schema: {type: string}}]
      responses: {"200": {description: events, content: {text/event-stream: {schema: {$ref: "#/components/schemas/Event"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/history:
    get:
      summary: What has happened on this node, the oldest first, as server-sent events (the unix socket sees all; an owner's session what is about its instances and about nodes)
      parameters:
        - {name: instance, in: query, description: "only of this one, by ID", schema: {type: string}}
        - {name: node, in: query, description: "only what is about this node, and about no instance", schema: {type: string}}
        - {name: since, in: query, description: only what happened from then on, schema: {type: string, format: date-time}}
        - {name: last, in: query, description: only the last so many, schema: {type: integer}}
        - {name: follow, in: query, description: go on with what comes, schema: {type: boolean}}
      responses: {"200": {description: events, content: {text/event-stream: {schema: {$ref: "#/components/schemas/PastEvent"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/owners/{key}/statements:
    get:
      summary: An owner's raw statements, base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/mesh:
    get:
      summary: "The raw statements that prove who an owner's peers on the mesh are, base64: its admission, devices and specs, and the claims on its instances with the admissions of their nodes"
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/statements:
    post:
      summary: Submit signed statements (unix socket and libp2p)
      requestBody:
        content: {application/json: {schema: {type: object, required: [statements], properties: {statements: {type: array, items: {type: string, contentEncoding: base64}}}}}}
      responses: {"200": {description: their IDs, content: {application/json: {schema: {$ref: "#/components/schemas/SubmitResponse"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/packs:
    get: {summary: Packs and bases of the node's store, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Pack"}}}}}}}
  /v1/packs/{cid}:
    get:
      summary: One pack of the node's store
      parameters: [{$ref: "#/components/parameters/cid"}]
      responses: {"200": {description: the pack, content: {application/json: {schema: {$ref: "#/components/schemas/Pack"}}}}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/packs/{cid}/holders:
    get:
      summary: Which nodes hold a pack, and how many should (400 for what is no CID)
      parameters: [{$ref: "#/components/parameters/cid"}]
      responses: {"200": {description: holders, content: {application/json: {schema: {$ref: "#/components/schemas/Holders"}}}}}
  /v1/packs/{cid}/fetch:
    post:
      summary: Have the node fetch a pack; progress as server-sent events (unix socket, or an owner's session)
      parameters: [{$ref: "#/components/parameters/cid"}]
      requestBody:
        content: {application/json: {schema: {type: object, properties: {from: {type: array, items: {type: string}}, pin: {type: boolean}}}}}
      responses: {"200": {description: "progress events; the last has done=true", content: {text/event-stream: {schema: {$ref: "#/components/schemas/FetchProgress"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/bases:
    get: {summary: Base names this node knows, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Base"}}}}}}}
    post:
      summary: Name a base and publish the name (unix socket only)
      requestBody:
        content: {application/json: {schema: {type: object, required: [name, cid], properties: {name: {type: string}, cid: {type: string}, path: {type: string}}}}}
      responses: {"200": {description: the base, content: {application/json: {schema: {$ref: "#/components/schemas/Base"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/invites:
    get: {summary: "The invites that members came by, those that were revoked and those that this node made (not on the web address)", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/InviteInfo"}}}}}, "403": {$ref: "#/components/responses/Problem"}}}
    post:
      summary: Make a ticket (unix socket only); a node without the root key refuses to narrow the invite it joined by
      requestBody:
        content: {application/json: {schema: {type: object, properties: {roles: {type: array, items: {enum: [node, operator, owner]}}, ttl_seconds: {type: integer, minimum: 0, description: "0: a day, or what is left of the invite"}, quota: {type: object, description: bounds each owner it admits, properties: {instances: {type: integer, minimum: 0}, replicas: {type: integer, minimum: 0}, cpus: {type: integer, minimum: 0}, memory: {type: integer, minimum: 0}, disk: {type: integer, minimum: 0}}}, operators: {type: array, maxItems: 8, description: whom a node that joins by it names as its own, items: {type: string}}}}}}
      responses: {"200": {description: the ticket, content: {application/json: {schema: {$ref: "#/components/schemas/Invite"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/invites/{key}/revoke:
    post:
      summary: Have nobody join by an invite any more (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the invite's key}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {members: {type: boolean, description: whom it admitted go too}}}}}}
      responses: {"200": {description: the invite, content: {application/json: {schema: {$ref: "#/components/schemas/InviteInfo"}}}}, "403": {$ref: "#/components/responses/Problem"}}
components:
  parameters:
    id: {name: id, in: path, required: true, schema: {type: string}, description: instance ID}
    cid: {name: cid, in: path, required: true, schema: {type: string}}
  responses:
    Problem:
      description: an error
      content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}
  schemas:
    Problem:
      type: object
      required: [type, title, status, detail, exit]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        detail: {type: string}
        exit: {type: integer, description: the exit code form ends with}
        hint: {type: string}
        nodes: {type: array, items: {type: string}}
    Instance:
      type: object
      required: [id, name, owner, pack, generation, status, reason, desired, replicas, public]
      properties:
        id: {type: string}
        name: {type: string}
        owner: {type: string}
        pack: {type: string}
        generation: {type: integer}
        status: {enum: [PENDING, SUCCESS, FAILURE]}
        reason: {type: string}
        desired: {$ref: "#/components/schemas/Desired"}
        replicas: {type: array, items: {$ref: "#/components/schemas/Replica"}}
        public: {type: array, description: URLs by which everybody reaches it, items: {$ref: "#/components/schemas/PublicURL"}}
        spec: {$ref: "#/components/schemas/Spec"}
        omitted: {type: array, items: {$ref: "#/components/schemas/Omitted"}}
    PublicURL:
      type: object
      required: [url, nodes, addresses]
      properties:
        url: {type: string, description: "of https, http, tcp or udp"}
        nodes: {type: array, items: {type: string}, description: "that serve it, as they say themselves"}
        addresses: {type: array, items: {type: string}, description: "of these nodes, where they are known: what the name must lead to"}
    Omitted:
      type: object
      properties:
        id: {type: string}
        author: {type: string}
        epoch: {type: integer}
        signed_at: {type: string, format: date-time}
        found_at: {type: string, format: date-time}
        keys: {type: array, items: {type: string}}
    Replica:
      type: object
      properties:
        node: {type: string}
        slot: {type: integer}
        phase: {enum: [claimed, fetching, launching, running, unhealthy, draining, stopped, failed]}
        ready: {type: boolean}
        reason: {type: string}
        pack: {type: string}
        generation: {type: integer, description: "of the instance that phase, ready and reason are about: how an older release does says nothing of the newest"}
        address: {type: [string, "null"]}
        address6: {type: [string, "null"]}
        mesh_key: {type: [string, "null"]}
        ssh_host_key: {type: [string, "null"]}
        endpoint: {type: [string, "null"]}
        accel: {type: [string, "null"]}
        started_at: {type: [string, "null"], format: date-time}
        ready_at: {type: [string, "null"], format: date-time}
        live: {enum: [alive, suspect, dead, unknown]}
    Spec:
      type: object
      properties:
        restart: {type: integer}
        vcpu: {type: integer}
        memory_bytes: {type: integer}
        disk_bytes: {type: integer}
        env: {type: object, additionalProperties: {type: string}}
        ssh_keys: {type: array, items: {type: string}}
        expose: {type: array, items: {type: string}}
        labels: {type: object, additionalProperties: {type: string}}
        region: {type: string}
        operators: {type: array, items: {type: string}}
        partition: {type: string}
        voters: {type: array, items: {type: string}}
        delegates: {type: array, items: {type: string}}
        frozen: {type: boolean, description: "two contents were signed for one change: all of this is as its epoch began, until the owner changes it"}
        gpu: {type: string}
    Desired:
      type: object
      properties:
        replicas: {type: integer}
        phase: {enum: [running, stopped]}
    Health:
      type: object
      properties:
        ok: {type: boolean}
        version: {type: string}
    Status:
      type: object
      properties:
        version: {type: string}
        network: {$ref: "#/components/schemas/Network"}
        self: {type: string}
        nodes: {type: integer}
        nodes_alive: {type: integer}
        peers: {type: integer}
        instances: {type: object, additionalProperties: {type: integer}}
        replicas: {type: object, additionalProperties: {type: integer}}
        local_vms: {type: integer}
        capacity: {$ref: "#/components/schemas/Capacity"}
    Capacity:
      type: object
      properties:
        cpus: {type: integer}
        memory_bytes: {type: integer}
        disk_bytes: {type: integer}
        free_cpus: {type: integer}
        free_memory_bytes: {type: integer}
        free_disk_bytes: {type: integer}
    Network:
      type: object
      properties:
        name: {type: string}
        id: {type: string}
        short: {type: string}
        root: {type: string}
        open: {type: boolean}
        prefix4: {type: string, description: where the mesh has its IPv4 addresses}
        zone: {type: string, description: that the mesh's names end in}
    Self:
      type: object
      properties:
        node: {$ref: "#/components/schemas/Node"}
        network: {$ref: "#/components/schemas/Network"}
        has_root: {type: boolean}
        accept: {type: string}
        api: {type: string}
        web: {type: string}
        metrics: {type: string}
        data_dir: {type: string}
        uptime_seconds: {type: number}
        warnings: {type: array, items: {type: string}}
    NodeName:
      type: object
      properties:
        key: {type: string}
        name: {type: string}
    Node:
      type: object
      properties:
        key: {type: string}
        name: {type: string, description: "a DNS label that the node gives itself, not unique; empty: none"}
        addrs: {type: array, items: {type: string}}
        cpus: {type: integer}
        memory_bytes: {type: integer}
        disk_bytes: {type: integer}
        free_memory_bytes: {type: [integer, "null"], description: "that its replicas leave"}
        free_disk_bytes: {type: [integer, "null"], description: "likewise"}
        labels: {type: object, additionalProperties: {type: string}}
        region: {type: string}
        version: {type: string}
        accel: {type: string}
        draining: {type: boolean}
        restarts: {type: integer}
        live: {enum: [alive, suspect, dead, unknown]}
        self: {type: boolean}
        instances: {type: integer}
        holds: {type: array, items: {type: string}}
        operator: {type: string, description: whom it belongs to by the root's word}
        operators: {type: array, items: {type: string}}
        operated: {type: string, format: byte}
        equivocations: {type: array, items: {$ref: "#/components/schemas/Equivocation"}}
        twin: {type: string, description: where another machine runs with the node's key}
    Equivocation:
      type: object
      description: Two contents that the node has signed under one number.
      properties:
        kind: {enum: [node, claim]}
        epoch: {type: integer}
        seq: {type: integer}
        found_at: {type: string, format: date-time}
    Peer:
      type: object
      properties:
        id: {type: string}
        addrs: {type: array, items: {type: string}}
        latency_seconds: {type: number}
        direct: {type: boolean}
        transport: {type: string}
        role: {enum: [node, client, unknown]}
        owner: {type: string}
    Mesh:
      type: object
      properties:
        interface: {type: string}
        reason: {type: string}
        mesh_key: {type: string}
        address: {type: string}
        address6: {type: string}
        port: {type: integer}
        overlaps: {type: array, items: {type: string}}
        guests: {type: integer}
        peers: {type: array, items: {$ref: "#/components/schemas/MeshPeer"}}
        hosts: {type: array, items: {$ref: "#/components/schemas/MeshHost"}}
    MeshPeer:
      type: object
      properties:
        name: {type: string}
        kind: {enum: [node, device]}
        node: {type: string}
        owner: {type: string}
        mesh_key: {type: string}
        address: {type: string}
        address6: {type: string}
        path: {enum: [direct, punched, stream, relayed, none]}
        endpoint: {type: string}
        latency_seconds: {type: number}
        handshake: {type: [string, "null"], format: date-time}
        received_bytes: {type: integer}
        sent_bytes: {type: integer}
    MeshHost:
      type: object
      properties:
        host: {type: string}
        path: {enum: [direct, punched, stream, relayed, none]}
        endpoint: {type: string}
        latency_seconds: {type: number}
        idle_seconds: {type: number}
    Check:
      type: object
      properties:
        name: {type: string}
        state: {enum: [ok, warn, fail]}
        detail: {type: string}
        fix: {type: string}
    Pack:
      type: object
      properties:
        cid: {type: string}
        kind: {enum: [pack, base]}
        name: {type: string}
        base: {type: string}
        users: {type: array, items: {type: string}}
        image: {type: string}
        size_bytes: {type: integer}
        complete: {type: boolean}
        pinned: {type: boolean}
        added_at: {type: string, format: date-time}
    Holders:
      type: object
      properties:
        cid: {type: string}
        nodes: {type: array, items: {type: string}}
        wanted: {type: integer}
    Base:
      type: object
      properties:
        name: {type: string}
        cid: {type: string}
        publisher: {type: string}
        local: {type: boolean}
        trusted: {type: boolean}
    Member:
      type: object
      properties:
        key: {type: string}
        roles: {type: array, items: {enum: [node, operator, owner, root]}, description: empty when it was removed}
        admissions: {type: array, items: {$ref: "#/components/schemas/MemberAdmission"}}
        removed: {type: boolean, description: "wholly, or in some role"}
        returns: {type: boolean, description: "the root can admit the removed owner again, with its instances"}
        quota: {$ref: "#/components/schemas/Quota"}
        uses: {$ref: "#/components/schemas/Quota"}
    MemberAdmission:
      type: object
      properties:
        role: {type: string}
        invite: {type: [string, "null"], description: "the key in the ticket it joined by; null: the root admitted it"}
        expires: {type: [string, "null"], format: date-time, description: when that ticket ends; the member stays}
    Quota:
      type: object
      properties:
        instances: {type: integer}
        replicas: {type: integer}
        cpus: {type: integer}
        memory: {type: integer}
        disk: {type: integer}
    InviteInfo:
      type: object
      properties:
        invite: {type: string}
        roles: {type: array, items: {enum: [node, operator, owner]}}
        expires: {type: [string, "null"], format: date-time}
        quota: {$ref: "#/components/schemas/Quota"}
        members: {type: array, items: {type: string}}
        revoked: {type: boolean}
    Invite:
      type: object
      properties:
        ticket: {type: string}
        expires: {type: string, format: date-time}
    SubmitResponse:
      type: object
      properties:
        ids: {type: array, items: {type: string}}
    Statements:
      type: object
      properties:
        owner: {type: string}
        statements: {type: array, items: {type: string, contentEncoding: base64}}
    Disk:
      type: object
      properties:
        slot: {type: integer}
        name: {type: string, description: "the same for all replicas; a disk comes back when its owner names it again"}
        state: {enum: [in use, aside, volumes, unused volumes, checkpoint], description: "volumes: the disk that has the volumes of a replica; unused: of one that left the node"}
        size_bytes: {type: integer}
        used_bytes: {type: integer, description: "what files take of it; 0: not known"}
        has_data: {type: boolean}
        since: {type: [string, "null"], format: date-time, description: when it was set aside}
        until: {type: [string, "null"], format: date-time, description: when the node deletes it at the latest}
        reason: {type: string}
        pack: {type: string, description: "CID of the pack that it ran with last; empty: not known"}
    LeftVolumes:
      type: object
      properties:
        id: {type: string, description: "what inherit names"}
        name: {type: string, description: of the instance}
        slot: {type: integer}
        pack: {type: string, description: "CID of the pack that ran last; empty: not known"}
        size_bytes: {type: integer}
        used_bytes: {type: integer}
        since: {type: [string, "null"], format: date-time, description: when the replica left the node}
        until: {type: [string, "null"], format: date-time, description: when the node deletes them at the latest}
    Secret:
      type: object
      properties:
        name: {type: string}
        set_at: {type: string, format: date-time}
        env: {type: boolean}
        nodes: {type: array, items: {type: string}}
    NodeOperator:
      type: object
      properties:
        operator: {type: string, description: an owner's key; an empty one is nobody}
    Forgotten:
      type: object
      properties:
        node: {type: string}
    CheckpointRequest:
      type: object
      properties:
        slot: {type: integer}
        verb: {enum: [take, return, drop, inherit]}
        name: {type: string}
        why: {type: string}
    DrainRequest:
      type: object
      properties:
        draining: {type: boolean}
    Explain:
      type: object
      properties:
        id: {type: string}
        name: {type: string}
        status: {enum: [PENDING, SUCCESS, FAILURE]}
        reason: {type: string}
        eligible: {type: array, items: {$ref: "#/components/schemas/ExplainNode"}}
        excluded: {type: array, items: {$ref: "#/components/schemas/ExplainNode"}}
        slots: {type: array, items: {$ref: "#/components/schemas/ExplainSlot"}}
        budget: {$ref: "#/components/schemas/ExplainBudget"}
    ExplainBudget:
      type: object
      properties:
        takeovers: {type: integer}
        takeovers_most: {type: integer}
        repair_bytes: {type: integer}
        repair_bytes_most: {type: integer}
        moves: {type: integer}
        moves_most: {type: integer}
        window_seconds: {type: integer}
    ExplainNode:
      type: object
      properties:
        node: {type: string}
        live: {enum: [alive, suspect, dead, unknown]}
        domain: {type: string}
        weight: {type: integer}
        reason: {type: string}
    ExplainSlot:
      type: object
      properties:
        slot: {type: integer}
        keeper: {type: [string, "null"]}
        rank: {type: array, items: {type: string}}
        due_seconds: {type: [integer, "null"]}
        why: {type: array, items: {type: string}}
        claims: {type: array, items: {$ref: "#/components/schemas/Replica"}}
    LogLine:
      type: object
      properties:
        slot: {type: integer}
        text: {type: string}
    Event:
      type: object
      properties:
        time: {type: string, format: date-time}
        kind: {enum: [instance.created, instance.changed, instance.deleted, replica.phase, replica.gone]}
        instance: {type: string}
        node: {type: string}
        slot: {type: integer}
        phase: {type: string}
        detail: {type: string}
    PastEvent:
      type: object
      description: One thing that has happened. Kinds may be added.
      properties:
        time: {type: string, format: date-time}
        kind: {type: string, description: "started, took-over, moved, took-back, gave-back, handed-over, trimmed, released, stopped, resumed, restarted: of a replica; vm-started, vm-ended, vm-not-started, vm-on-bridge, vm-not-on-bridge, lease-lost: of its machine; node-dead, node-alive, node-joined, node-left, synchronised, not-synchronised, disk-full, disk-free, gave-way, key-used-twice, clocks-differ, clocks-agree, draining, not-draining, formd-started, formd-stopped, configuration-changed, version-changed: of a node; instance-created, instance-changed, instance-deleted, secret-set, secret-removed: by the owner of an instance; owner-joined, owner-left, quota-changed, over-quota, within-quota, device-added, device-removed, ticket-revoked: of members"}
        node: {type: string, description: the node that it is about}
        instance: {type: string, description: the ID; empty when it is about a node}
        name: {type: string, description: of the instance}
        owner: {type: string, description: of the instance}
        slot: {type: integer, description: "which replica; -1: the whole instance"}
        text: {type: string, description: "what happened, in one line for people"}
        operator: {type: boolean, description: only whoever operates the node sees it}
    FetchProgress:
      type: object
      properties:
        stage: {enum: [root, base, image, done]}
        bytes: {type: integer}
        total_bytes: {type: integer}
        moved_bytes: {type: integer}
        done: {type: boolean}
