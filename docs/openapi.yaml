openapi: 3.1.0
info:
  title: formd API
  version: "1"
  description: >-
    The API of a Formation node, on its unix socket and on libp2p streams of
    protocol /formd/api/1/NETWORK. Reads show the answering node's copy of the
    signed state. The web address has only this document, /v1/health and
    /v1/status. Writes carry statements that an owner signed, so the
    API cannot forge anything. The transport identifies the caller: the unix
    socket belongs to the node's operator, and a libp2p connection acts for the
    owner whose session it presented. "Owner's session" includes a session that
    one of the owner's limited keys signed. A request on the unix socket may name its
    key in the header Formation-Key, and the owner that it acts for in
    Formation-Owner. With a limited key, it gets only what both the socket and that
    key may do. Errors are application/problem+json, with
    the command line's exit code in "exit". A body has at most 1 MiB, except in
    streams.
paths:
  /v1/openapi.yaml:
    get: {summary: This document, responses: {"200": {description: OpenAPI, content: {application/yaml: {}}}}}
  /v1/health:
    get: {summary: Whether the node answers, responses: {"200": {description: ok, content: {application/json: {schema: {$ref: "#/components/schemas/Health"}}}}}}
  /v1/status:
    get: {summary: A summary of the swarm, responses: {"200": {description: counts, content: {application/json: {schema: {$ref: "#/components/schemas/Status"}}}}}}
  /v1/node:
    get: {summary: "The answering node, its network and its addresses", responses: {"200": {description: the node, content: {application/json: {schema: {$ref: "#/components/schemas/Self"}}}}}}
  /v1/node/drain:
    post:
      summary: Start or end a drain of the node (unix socket only)
      requestBody: {content: {application/json: {schema: {type: object, required: [draining], properties: {draining: {type: boolean}}}}}}
      responses: {"200": {description: the new value, content: {application/json: {schema: {$ref: "#/components/schemas/DrainRequest"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/node/refusals:
    get: {summary: "The owners and instances that the node refuses, newest first (unix socket only)", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Refusal"}}}}}, "403": {$ref: "#/components/responses/Problem"}}}
    post:
      summary: Refuse an owner or one of its instances, and wait until its VMs have stopped; or undo that (unix socket only)
      requestBody: {content: {application/json: {schema: {type: object, required: [owner], properties: {owner: {type: string}, instance: {type: string, description: its ID}, reason: {type: string, maxLength: 120}, undo: {type: boolean}}}}}}
      responses: {"200": {description: the refusal, content: {application/json: {schema: {$ref: "#/components/schemas/Refused"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/node/shutdown:
    post:
      summary: Move replicas with copies away; after the answer, stop the VMs and formd (unix socket only)
      requestBody: {content: {application/json: {schema: {type: object, required: [data], properties: {data: {type: string, description: the node's data directory}, move_seconds: {type: integer, maximum: 65535, description: "the time for all moves; 0 moves nothing"}}}}}}
      responses: {"200": {description: the replicas that the node has tried to move, content: {application/json: {schema: {$ref: "#/components/schemas/Shutdown"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/node/flows:
    get:
      summary: Search the log of the outgoing flows of strangers' guests (unix socket only)
      parameters:
        - {name: address, in: query, schema: {type: string}, description: "the IP address of the destination or of this host; without it, port is a source port"}
        - {name: port, in: query, schema: {type: integer}, description: "without it, any port matches"}
        - {name: at, in: query, required: true, schema: {type: string, format: date-time}}
        - {name: within, in: query, schema: {type: integer, default: 300}, description: the seconds that a flow may be before or after that time}
      responses: {"200": {description: the matches and the gaps, content: {application/json: {schema: {$ref: "#/components/schemas/FlowReport"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/nodes:
    get: {summary: The nodes of the swarm, parameters: [{name: brief, in: query, description: "leave out addresses, packs, operators, vouches, and most labels with the fields that derive from them", schema: {type: boolean}}, {name: entries, in: query, description: "an owner's key: list at most 32 nodes through which that owner can reach the swarm, without packs and labels", schema: {type: string}}], responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Node"}}}}}}}
  /v1/nodes/names:
    get: {summary: The names of the nodes that have one, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/NodeName"}}}}}}}
  /v1/nodes/{key}/forget:
    post:
      summary: Permanently remove a node; its key cannot rejoin (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the node's peer ID}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {drop_bases: {type: boolean, description: also withdraw the base names that the node published}, leave: {type: boolean, description: "the answering node removes itself, without the root key"}}}}}}
      responses: {"200": {description: the node, content: {application/json: {schema: {$ref: "#/components/schemas/Forgotten"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/nodes/{key}/what-if:
    get:
      summary: What the other nodes would do if this one died (unix socket or libp2p). It changes nothing
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the node's peer ID}]
      responses: {"200": {description: the forecast, content: {application/json: {schema: {$ref: "#/components/schemas/Forecast"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/nodes/{key}/operator:
    post:
      summary: Assign a node to an operator with the root key (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the node's peer ID}]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/NodeOperator"}}}}
      responses: {"200": {description: the new assignment, content: {application/json: {schema: {$ref: "#/components/schemas/NodeOperator"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/members:
    get: {summary: "The nodes, owners and operators of the network, with their admissions, quotas and usage", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Member"}}}}}}}
  /v1/members/{key}/admit:
    post:
      summary: Admit or readmit an owner, or change its quota (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the owner's peer ID}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {budget_bytes: {type: integer, minimum: 0, description: "without the other fields: changes only the budget of a member in any role; 0 lifts it"}, role: {enum: [owner, operator]}, fence: {$ref: "#/components/schemas/Fence", description: "egress and isolated for all of the owner's guests; absent keeps the fence, and {} ends it"}, quota: {type: object, description: "0 or absent means no limit", properties: {instances: {type: integer, minimum: 0}, replicas: {type: integer, minimum: 0}, cpus: {type: integer, minimum: 0}, memory: {type: integer, minimum: 0}, disk: {type: integer, minimum: 0}}}}}}}}
      responses: {"200": {description: the member, content: {application/json: {schema: {$ref: "#/components/schemas/Member"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/members/{key}/statements:
    get:
      summary: The raw statements that decide about a key's membership, in base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the key of a member or an invite}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/MemberStatements"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/members/{key}/remove:
    post:
      summary: Remove a member (unix socket of a node with the root key only); an owner's instances stop, and return if it is readmitted
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the member's peer ID}]
      responses: {"200": {description: the member after its removal, content: {application/json: {schema: {$ref: "#/components/schemas/Member"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/peers:
    get:
      summary: The node's open connections
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Peer"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/mesh:
    get:
      summary: The node's mesh status
      responses: {"200": {description: interface, peers and paths, content: {application/json: {schema: {$ref: "#/components/schemas/Mesh"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/doctor:
    get:
      summary: Self-checks with fixes
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Check"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/instances:
    get:
      summary: Instances, sorted by ID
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
      summary: "The raw claims on an instance and the admissions of their nodes, in base64; they prove which nodes run it, and which keep copies of its data"
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/secrets:
    get:
      summary: Names and recipients of an instance's secrets, without their values (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: secrets, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Secret"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/secrets/salts:
    get:
      summary: Salts of those secrets of an instance's guests that this node can decrypt (only the owner and keys that may deploy the instance)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: salts, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/SecretSalt"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/access-log:
    get:
      summary: Requests that this node's ingress has served for the instance, oldest first (only the owner and keys that may read the instance)
      parameters:
        - {$ref: "#/components/parameters/id"}
        - {name: after, in: query, schema: {type: string, format: date-time}, description: only later requests}
        - {name: tail, in: query, schema: {type: integer, minimum: 0, maximum: 10000}, description: start with this many of the latest requests; 0 means all}
      responses: {"200": {description: at most 1000 requests, content: {application/json: {schema: {$ref: "#/components/schemas/Page"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/keys:
    get:
      summary: This node's guests that need the key of a confidential instance, and the nodes that hold it (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: requests, content: {application/json: {schema: {$ref: "#/components/schemas/KeyRequests"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
    post:
      summary: Pass the instance's key, encrypted, to one guest of this node (owner's own key only)
      parameters: [{$ref: "#/components/parameters/id"}]
      requestBody:
        content: {application/json: {schema: {type: object, required: [guest_key, box], properties: {guest_key: {type: string}, box: {type: string, description: "base64 of at most 16 MiB"}}}}}
      responses: {"200": {description: "the guest has accepted the key, or has ended", content: {application/json: {schema: {$ref: "#/components/schemas/KeyAnswered"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/evidence:
    get:
      summary: Evidence of a confidential instance's running replicas on this node
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: one entry per replica, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Request"}}}}}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/sites:
    get:
      summary: How this node's ingress serves the names of an instance; it also looks at their DNS records again (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: "no sites, unless the node is an ingress", content: {application/json: {schema: {$ref: "#/components/schemas/Sites"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/disks:
    get:
      summary: Disks of an instance's replicas on this node, including those that were set aside (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: disks, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Disk"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/checkpoints:
    post:
      summary: Create, restore or delete a checkpoint of a replica on this node (only a session that the owner's own key signed); the disks endpoint lists the checkpoints
      parameters: [{$ref: "#/components/parameters/id"}]
      requestBody:
        content: {application/json: {schema: {type: object, required: [slot, verb, name], properties: {slot: {type: integer, minimum: 0}, verb: {enum: [take, return, drop, inherit, bind], description: "return and inherit take effect at the replica's next start; bind makes the checkpoint the data of a restore that the spec may then name"}, restore: {type: string}, name: {type: string, description: "1 to 40 characters of a-z, 0-9, - and .; for inherit, the id of a LeftVolumes"}, why: {type: string, maxLength: 200}}}}}
      responses: {"200": {description: the completed request, content: {application/json: {schema: {$ref: "#/components/schemas/CheckpointRequest"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/backups:
    get:
      summary: State of the scheduled backups of an instance's replicas on this node (owner's session only)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: one entry per replica, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/BackupStatus"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
    post:
      summary: Begin the next scheduled backup of a replica now (owner's own key only); its status is running until the backup has ended
      parameters: [{$ref: "#/components/parameters/id"}]
      requestBody:
        content: {application/json: {schema: {$ref: "#/components/schemas/BackupRequest"}}}
      responses: {"200": {description: the accepted request, content: {application/json: {schema: {$ref: "#/components/schemas/BackupRequest"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/details:
    get:
      summary: The texts that the node keeps out of its claims, because they may quote the app (unix socket, or keys that may read its logs)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Detail"}}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/jobs:
    get:
      summary: An instance's scheduled jobs and their last runs (keys that may read its logs)
      parameters: [{$ref: "#/components/parameters/id"}]
      responses: {"200": {description: the answer, content: {application/json: {schema: {$ref: "#/components/schemas/JobReport"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/jobs/{job}/runs:
    post:
      summary: Start a run now, on the report's leader (keys that may run commands)
      parameters: [{$ref: "#/components/parameters/id"}, {name: job, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the answer, content: {application/json: {schema: {$ref: "#/components/schemas/JobRun"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/runs/{run}/output:
    get:
      summary: The end of a run's output, on the run's node (keys that may read logs)
      parameters: [{$ref: "#/components/parameters/id"}, {name: run, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the answer, content: {application/json: {schema: {$ref: "#/components/schemas/JobOutput"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/backups/check-place:
    post:
      summary: Write, list, read and delete an object where the instance's backups would go (owner's own key only)
      parameters: [{$ref: "#/components/parameters/id"}]
      requestBody:
        content: {application/json: {schema: {type: object, required: [to], properties: {to: {type: string, description: "a folder of the node, or s3://BUCKET/PATH"}, endpoint: {type: string}, region: {type: string}, access_key: {type: string}, secret_key: {type: string}}}}}
      responses: {"200": {description: the node can use the place, content: {application/json: {schema: {$ref: "#/components/schemas/CheckedPlace"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/volumes:
    get:
      summary: Volumes that the caller's deleted instances left on this node (owner's session only)
      parameters: [{name: stopping, in: query, description: "include those of VMs that are still shutting down, and standbys' copies", schema: {type: boolean}}, {name: standbys, in: query, description: "include standbys' copies", schema: {type: boolean}}]
      responses: {"200": {description: volumes, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/LeftVolumes"}}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/volumes/{volumes}/erase:
    post:
      summary: Erase the volumes of one of the caller's deleted instances, with their checkpoints, once its VM has ended (owner's own key only)
      parameters: [{name: volumes, in: path, required: true, description: "an id from /v1/volumes", schema: {type: string}}]
      responses: {"200": {description: erased, content: {application/json: {schema: {$ref: "#/components/schemas/LeftVolumes"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/instances/{id}/logs:
    get:
      summary: Log lines of a replica on this node, as server-sent events (owner's session only)
      parameters:
        - {$ref: "#/components/parameters/id"}
        - {name: slot, in: query, schema: {type: integer, minimum: 0, default: 0}}
        - {name: tail, in: query, schema: {type: integer, minimum: 0}}
        - {name: follow, in: query, description: keep sending new lines until the replica leaves this node, schema: {type: boolean}}
        - {name: since, in: query, description: only lines at or after this time, schema: {type: string, format: date-time}}
        - {name: pack, in: query, description: "of the stored lines, only those of this pack's latest start", schema: {type: string}}
        - {name: left, in: query, description: "the lines of all replicas that have left this node; slot and follow are ignored", schema: {type: boolean}}
      responses:
        "200": {description: "events {slot, text, time}, oldest first, across releases", content: {text/event-stream: {schema: {$ref: "#/components/schemas/LogLine"}}}}
        "403": {$ref: "#/components/responses/Problem"}
        "421": {description: "the replica runs elsewhere; the nodes field lists the nodes to ask", content: {application/problem+json: {schema: {$ref: "#/components/schemas/Problem"}}}}
  /v1/events:
    get:
      summary: Changes of the caller's instances, as server-sent events (owner's session only)
      parameters: [{name: instance, in: query, schema: {type: string}}]
      responses: {"200": {description: events, content: {text/event-stream: {schema: {$ref: "#/components/schemas/Event"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/events/status:
    get:
      summary: "For waiting: a server-sent event at once, and another whenever an instance's status, its replicas or the holders of its pack change (unix socket, or a session)"
      parameters:
        - {name: instance, in: query, description: "the instance's ID; without it, any instance", schema: {type: string}}
        - {name: nodes, in: query, description: "also when a node joins, leaves, dies, returns, drains or changes its settings", schema: {type: boolean}}
      responses: {"200": {description: events of the kind status.changed, content: {text/event-stream: {schema: {$ref: "#/components/schemas/Event"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/history:
    get:
      summary: The node's history, oldest first, as server-sent events (the unix socket sees all events; an owner's session sees those about its instances and about nodes)
      parameters:
        - {name: instance, in: query, description: "only events of the instance with this ID", schema: {type: string}}
        - {name: node, in: query, description: "only events about this node that concern no instance", schema: {type: string}}
        - {name: since, in: query, description: only events at or after this time, schema: {type: string, format: date-time}}
        - {name: last, in: query, description: only this many of the latest events, schema: {type: integer}}
        - {name: follow, in: query, description: keep sending new events, schema: {type: boolean}}
        - {name: placement, in: query, description: "in place of all other events, those of the kinds replica-started, replica-moved, replica-left, copy-left and secrets-left, for the replicas on all nodes; needs the feature overview", schema: {type: boolean}}
      responses: {"200": {description: events, content: {text/event-stream: {schema: {$ref: "#/components/schemas/PastEvent"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/usage:
    get:
      summary: What replicas use on this node now (the unix socket sees all owners; a session sees its own)
      parameters:
        - {name: owner, in: query, description: "only this owner; a session may name only its own", schema: {type: string}}
        - {name: instance, in: query, description: only the instance with this ID, schema: {type: string}}
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/ReplicaLoad"}}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/usage/history:
    get:
      summary: What replicas have used on this node during the last day (callers as for /v1/usage; 400 beyond 50,000 points)
      parameters:
        - {name: owner, in: query, description: "only this owner; a session may name only its own", schema: {type: string}}
        - {name: instance, in: query, description: only the instance with this ID, schema: {type: string}}
        - {name: since, in: query, description: only from this time, schema: {type: string, format: date-time}}
        - {name: step, in: query, description: "seconds of each average, a multiple of 60", schema: {type: integer, default: 60}}
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/LoadSeries"}}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/usage/receipts:
    get:
      summary: One page of an owner's signed receipts (callers as for /v1/usage; the unix socket must name the owner)
      parameters:
        - {name: owner, in: query, description: "only this owner; a session may name only its own", schema: {type: string}}
        - {name: since, in: query, description: start with the last receipt from before this time, schema: {type: string, format: date-time}}
        - {name: from, in: query, description: "start with this number; with since, the earlier start counts", schema: {type: integer}}
      responses: {"200": {description: a page, content: {application/json: {schema: {$ref: "#/components/schemas/ReceiptPage"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/usage/owners:
    get:
      summary: The owners for whom this node has receipts (unix socket only)
      responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/ReceiptOwner"}}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/owners/{key}/statements:
    get:
      summary: An owner's raw statements, base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/mesh:
    get:
      summary: "The raw statements that identify an owner's peers on the mesh, in base64: its admission, devices and specs, and the claims on its instances with the admissions of their nodes"
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/vouches:
    get:
      summary: The raw vouches that a key has signed for nodes, in base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/publications:
    get:
      summary: The raw statements by which an owner has published or withdrawn packs, in base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/records:
    get:
      summary: The raw records of an instance's releases, or without an instance those of the owner's deletions, in base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}, {name: instance, in: query, schema: {type: string}}]
      responses: {"200": {description: the statements, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/owners/{key}/sealed:
    get:
      summary: The raw statements with an owner's encrypted webhooks and certificates, in base64
      parameters: [{name: key, in: path, required: true, schema: {type: string}}]
      responses: {"200": {description: one statement per slot, content: {application/json: {schema: {$ref: "#/components/schemas/Statements"}}}}}
  /v1/webhooks/try:
    post:
      summary: Connect to a URL under the rules for the caller's guests, and with send post a test message (the owner's own key)
      requestBody:
        content: {application/json: {schema: {type: object, required: [url], properties: {url: {type: string}, send: {type: boolean}}}}}
      responses: {"200": {description: the node has reached it, content: {application/json: {schema: {type: object}}}}}
  /v1/statements:
    post:
      summary: Submit signed statements (unix socket and libp2p). With an instance, the node refuses all of them (409) unless it has that revision
      parameters: [{name: instance, in: query, schema: {type: string}}, {name: revision, in: query, description: see docs/reference/wire.md, schema: {type: string}}]
      requestBody:
        content: {application/json: {schema: {type: object, required: [statements], properties: {statements: {type: array, items: {type: string, contentEncoding: base64}}}}}}
      responses: {"200": {description: their IDs, content: {application/json: {schema: {$ref: "#/components/schemas/SubmitResponse"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/variables/keys:
    post:
      summary: Give the node the keys of one instance's sealed values, before the spec that has them (unix socket, or a session of an owner or a delegate)
      requestBody:
        content: {application/json: {schema: {type: object, required: [keys], properties: {keys: {type: array, items: {type: object, required: [instance, name, text, key], properties: {instance: {type: string}, name: {type: string}, text: {type: string, description: as in the spec}, key: {type: string, description: 32 bytes in base64}}}}}}}}
      responses: {"200": {description: the keys are on the node's disk, content: {application/json: {schema: {$ref: "#/components/schemas/VariablesKept"}}}}, "400": {$ref: "#/components/responses/Problem"}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/packs:
    get: {summary: "The bases of the node's store, and the packs that the caller may read", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Pack"}}}}}}}
  /v1/packs/{cid}:
    get:
      summary: One pack of the node's store
      parameters: [{$ref: "#/components/parameters/cid"}]
      responses: {"200": {description: the pack, content: {application/json: {schema: {$ref: "#/components/schemas/Pack"}}}}, "403": {$ref: "#/components/responses/Problem"}, "404": {$ref: "#/components/responses/Problem"}}
  /v1/packs/{cid}/holders:
    get:
      summary: Which nodes store a pack, and how many should (400 for an invalid CID)
      parameters: [{$ref: "#/components/parameters/cid"}]
      responses: {"200": {description: holders, content: {application/json: {schema: {$ref: "#/components/schemas/Holders"}}}}}
  /v1/packs/{cid}/fetch:
    post:
      summary: Make the node fetch a pack; progress as server-sent events (unix socket, or a session of an owner or a delegate)
      parameters: [{$ref: "#/components/parameters/cid"}]
      requestBody:
        content: {application/json: {schema: {type: object, properties: {from: {type: array, items: {type: string}}, pin: {type: boolean}, proof: {type: string, description: "entitles the caller's owner to the pack; see docs/reference/wire.md"}, packages: {type: string, description: "an IPFS root of the pack; the node also fetches the kept packages that it lists"}}}}}
      responses: {"200": {description: "progress events; the last has done=true", content: {text/event-stream: {schema: {$ref: "#/components/schemas/FetchProgress"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/bases:
    get: {summary: Base names this node knows, responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Base"}}}}}}}
    post:
      summary: Name a base and publish the name (unix socket only)
      requestBody:
        content: {application/json: {schema: {type: object, required: [name, cid], properties: {name: {type: string}, cid: {type: string}, path: {type: string}}}}}
      responses: {"200": {description: the base, content: {application/json: {schema: {$ref: "#/components/schemas/Base"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/invites:
    get: {summary: "The invites that members joined with, that were revoked, or that this node created", responses: {"200": {description: a list, content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/InviteInfo"}}}}}, "403": {$ref: "#/components/responses/Problem"}}}
    post:
      summary: Create a ticket (unix socket only); a node without the root key can only pass on the invite that it joined with
      requestBody:
        content: {application/json: {schema: {type: object, properties: {roles: {type: array, description: "default: owner, and with public or operators also node", items: {enum: [node, operator, owner]}}, public: {type: boolean, description: "makes the network public, and asks for a ticket to publish"}, budget_bytes: {type: integer, description: "with public: the budget of each member; default 256 KiB"}, max_members: {type: integer, description: "with public: default 1000"}, ttl_seconds: {type: integer, minimum: 0, description: "0 means a day, or the invite's remaining time"}, quota: {type: object, description: limits each owner that the ticket admits, properties: {instances: {type: integer, minimum: 0}, replicas: {type: integer, minimum: 0}, cpus: {type: integer, minimum: 0}, memory: {type: integer, minimum: 0}, disk: {type: integer, minimum: 0}}}, operators: {type: array, maxItems: 8, description: the operators of each node that joins with the ticket, items: {type: string}}}}}}
      responses: {"200": {description: the ticket, content: {application/json: {schema: {$ref: "#/components/schemas/Invite"}}}}, "403": {$ref: "#/components/responses/Problem"}}
  /v1/invites/{key}/revoke:
    post:
      summary: Stop further joins with an invite (unix socket of a node with the root key only)
      parameters: [{name: key, in: path, required: true, schema: {type: string}, description: the invite's key}]
      requestBody: {content: {application/json: {schema: {type: object, properties: {members: {type: boolean, description: also remove the members that it admitted}}}}}}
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
      required: [type, title, status, detail, code, exit]
      properties:
        type: {type: string}
        title: {type: string}
        status: {type: integer}
        detail: {type: string}
        code: {type: string, description: "the error for programs; see docs/reference/codes.md"}
        exit: {type: integer, description: the exit code form ends with}
        hint: {type: string}
        nodes: {type: array, items: {type: string}}
    Instance:
      type: object
      required: [id, name, owner, pack, generation, status, reason, code, desired, replicas, public]
      properties:
        id: {type: string}
        name: {type: string}
        owner: {type: string}
        pack: {type: string}
        generation: {type: integer}
        status: {enum: [PENDING, SUCCESS, FAILURE]}
        reason: {type: string}
        code: {type: string, description: "the reason for programs; see docs/reference/codes.md"}
        desired: {$ref: "#/components/schemas/Desired"}
        replicas: {type: array, items: {$ref: "#/components/schemas/Replica"}}
        public: {type: array, description: its public URLs, items: {$ref: "#/components/schemas/PublicURL"}}
        spec: {$ref: "#/components/schemas/Spec"}
        omitted: {type: array, items: {$ref: "#/components/schemas/Omitted"}}
        protection: {type: array, description: "for each slot that has copies or should have them", items: {$ref: "#/components/schemas/Protection"}}
        moves: {type: array, description: "the owner's last order to move each replica", items: {$ref: "#/components/schemas/Move"}}
        stranded_on: {type: array, items: {type: string}, description: "the nodes for whose data a replica waits, and that were removed or have lost their vouch"}
        handed_over: {type: boolean, description: "it leaves hosts, and needs none of them any more"}
        confidential: {type: boolean, description: "it runs only in confidential guests"}
        simulated: {type: boolean, description: "its owner accepts simulated processors, so it is UNPROTECTED"}
        own_certificates: {type: object, additionalProperties: {type: object, required: [expires], properties: {expires: {type: string, format: date-time}, due: {type: boolean}, expired: {type: boolean}, nodes: {type: array, items: {type: string}}}}, description: "the certificates that the owner has given its domains, by host"}
        expired: {type: boolean, description: it is stopped because its lifetime has ended}
        fence_pending: {type: boolean, description: "only for a single instance: a VM on the answering node does not have the spec's fence yet"}
        newer_kernel: {type: string, description: "the version in a base of the network, if a replica has an older kernel"}
        locked: {type: boolean, description: "only in the output of form: its release shuts the owner out too"}
        service: {type: string, description: "only in the output of form: the compose service that has this name"}
        runs_in: {type: string, description: "with service: the instance whose VM runs it"}
    KeyRequests:
      type: object
      properties:
        requests: {type: array, description: "of this node's replicas and key keepers that still need an answer", items: {$ref: "#/components/schemas/Request"}}
        news: {$ref: "#/components/schemas/News"}
        keepers: {type: array, items: {type: string}, description: "the nodes that should run a key keeper"}
        holders: {type: array, items: {type: string}, description: "the nodes whose key keeper has the key, as far as this node knows"}
        endorsement: {$ref: "#/components/schemas/Endorsement"}
        revocation_lists: {type: array, items: {type: string}, description: "the newest of the processor's vendor; base64 of DER"}
    Endorsement:
      type: object
      description: "that part of a local guest's Evidence which shows the node's processor"
      properties:
        report: {type: string}
        certificates: {type: array, items: {type: string}}
        node: {type: string}
        signature: {type: string}
    KeyAnswered:
      type: object
      properties:
        guest_key: {type: string}
    News:
      type: object
      properties:
        statements: {type: array, items: {type: string}, description: "signed statements about the instance and the node; base64"}
        marks: {type: array, items: {type: string}, description: "signed notes of how far each disk has come; base64"}
    Request:
      type: object
      description: A confidential guest's request for the key of an instance
      properties:
        instance: {type: string}
        evidence: {$ref: "#/components/schemas/Evidence"}
        roots: {type: array, items: {type: string}, description: "the root nodes of the pack and its base, but not of a private pack that the caller may not fetch; base64"}
    Evidence:
      type: object
      properties:
        launch: {$ref: "#/components/schemas/Launch"}
        guest_key: {type: string, description: "made inside the guest, at each boot"}
        report: {type: string, description: "the processor's; base64"}
        certificates: {type: array, items: {type: string}, description: "of the processor; base64 of DER"}
        node: {type: string}
        signature: {type: string, description: "the node's, of guest_key; base64"}
    Launch:
      type: object
      properties:
        network: {type: array, items: {type: integer}, description: "the 32 bytes of the network's ID"}
        owner: {type: string}
        root: {type: string, description: "the CID of a replica's pack, or of a key keeper's base"}
        instance: {type: string, description: "absent for a key keeper"}
        slot: {type: integer}
        settings: {type: array, items: {type: integer}, description: "the 32 bytes of a hash of the spec's settings"}
        variables: {type: array, items: {type: string}, description: "the secrets that a locked release gets as variables"}
    Sites:
      type: object
      properties:
        generation: {type: integer, description: of the spec that the answer refers to}
        sealed: {type: integer, description: "the sum of the sequence numbers of the owner's sealed statements that the ingress has applied"}
        addresses: {type: array, items: {type: string}, description: the addresses of the ingress that DNS records should name}
        http_port: {type: integer, description: "0: not served"}
        greets: {type: boolean, description: it answers at /.well-known/formation-ingress with the header Formation-Ingress}
        https_port: {type: integer, description: "0: not served"}
        sites: {type: array, items: {$ref: "#/components/schemas/Site"}}
    Site:
      type: object
      properties:
        host: {type: string}
        path: {type: string}
        own: {type: boolean, description: "an own domain, and not a name that the ingress gives"}
        state: {enum: [served, unproven, taken, refused]}
        reason: {type: string}
        needs_proof: {type: boolean, description: "the owner is not an operator of the ingress, or DNS names another owner"}
        dns_problem: {type: string, description: why an own domain does not lead to the ingress}
        leads_here: {type: boolean, description: "the address records of an own domain name the ingress, which may not serve it yet"}
        addresses: {type: array, items: {type: string}, description: the addresses that a served own domain resolves to}
        own_addresses: {type: array, items: {type: string}, description: those of them that name the ingress}
        taken_by_owner: {type: boolean, description: another instance of the same owner has the name}
        port_problem: {type: string, description: no ready replica accepts a connection on the port of an own domain}
        certificate: {enum: [valid, waiting, failed], description: absent unless an own domain is served by HTTPS}
        certificate_problem: {type: string}
        expires: {type: string, format: date-time}
    PublicURL:
      type: object
      required: [url, nodes, addresses]
      properties:
        silent_nodes: {type: array, items: {type: string}, description: those of nodes that do not answer}
        url: {type: string, description: "an https, http, tcp or udp URL"}
        nodes: {type: array, items: {type: string}, description: "the nodes that serve it, according to their own records"}
        addresses: {type: array, items: {type: string}, description: "the known addresses of those nodes; the name must resolve to them"}
        own: {type: boolean, description: "an own domain, which works once its DNS records exist"}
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
        code: {type: string, description: "the reason for programs; see docs/reference/codes.md"}
        exit_code: {type: integer, description: "of a crashed app, or 128 + the signal that killed it; absent if there is none, or it is unknown"}
        on_trial: {type: boolean, description: "the replica has yet to become ready with a release that its node would undo"}
        undone: {type: string, description: "why the replica has returned to the previous release; absent if it has not"}
        undone_code: {type: string, description: "conflict, if that is the reason in undone; otherwise absent"}
        crash_loop: {type: boolean, description: "the app has failed at each of several starts, and was never ready"}
        pack: {type: string}
        generation: {type: integer, description: "the spec generation that phase, ready and reason refer to; an older release's state does not apply to the newest"}
        address: {type: [string, "null"]}
        address6: {type: [string, "null"]}
        mesh_key: {type: [string, "null"]}
        ssh_host_key: {type: [string, "null"]}
        disk_bytes: {type: integer, description: "the size of its disk and volumes, if its owner has a quota of disk"}
        endpoint: {type: [string, "null"]}
        accel: {type: [string, "null"]}
        kernel: {type: string, description: "the version of Debian's package with the guest's kernel"}
        asleep: {type: boolean, description: "its memory is saved, and a request wakes it unless the instance is paused"}
        written: {type: string, enum: [nothing, start-up, data], description: "what its programs have left on its disk, besides logs and caches; omitted while unknown"}
        woken_by: {type: string, description: "what ended its last sleep, for people"}
        started_at: {type: [string, "null"], format: date-time}
        ready_at: {type: [string, "null"], format: date-time}
        live: {enum: [alive, suspect, dead, unknown]}
        replaces: {type: string, description: "the dead node that ran the replica before"}
        started_empty: {type: boolean, description: "the replica's earlier files have stayed on that node"}
        copies: {type: array, description: "the copies of its data on other nodes", items: {$ref: "#/components/schemas/Copy"}}
        loss: {enum: [nothing, last-seconds, since, everything], description: "as in Protection; everything if it has no copies"}
    Copy:
      type: object
      properties:
        node: {type: string}
        state: {enum: [in-step, catching-up, behind, lost]}
        behind_bytes: {type: integer, description: rounded}
        in_step_at: {type: [string, "null"], format: date-time, description: "when it was last in step; null if never, or unknown"}
        problem: {type: string}
    Protection:
      type: object
      properties:
        slot: {type: integer}
        holder: {type: string, description: absent if no node has claimed the slot yet}
        holder_absent: {type: boolean, description: "the holder does not answer, or has given the replica up"}
        copies: {type: array, description: "without the holder's own", items: {$ref: "#/components/schemas/Copy"}}
        standbys_in_step: {type: integer}
        standbys_wanted: {type: integer}
        over_quota: {type: boolean, description: "the owner's quota has no room for a wanted standby"}
        automatic_takeover: {type: boolean, description: a standby would take over without the owner}
        lacks_room: {type: boolean, description: "standbys have usable copies, and none of them could run the replica"}
        loss: {enum: [nothing, last-seconds, since, everything], description: "the confirmed writes that would be lost if the holder never returned"}
        loss_since: {type: [string, "null"], format: date-time, description: "with the loss since, if it is known"}
        waiting: {type: boolean, description: "a takeover, or the holder's own start, waits for other nodes"}
        needs_owner: {type: boolean, description: "only form takeover helps if those nodes never answer"}
        needs_accept_loss: {type: boolean, description: "that command needs --accept-loss"}
        text: {type: string, description: all this in one line for people}
        successor: {type: string, description: "the node that form takeover would name; absent if there is none"}
        era: {type: integer, description: "the era of that order; see docs/reference/wire.md"}
        epoch: {type: string, description: "the holder's epoch as a decimal number, which that order names as after"}
    Move:
      type: object
      properties:
        slot: {type: integer}
        id: {type: string}
        to: {type: string, description: absent if the swarm chooses the node}
        state: {enum: [pending, done, failed]}
        failure: {type: string}
        restarted: {type: string, description: why a VM that ran has moved without its memory}
    Spec:
      type: object
      properties:
        restart: {type: integer}
        vcpu: {type: integer}
        memory_bytes: {type: integer}
        borrowed_memory_bytes: {type: integer, description: "the part of memory_bytes that no node reserves"}
        disk_bytes: {type: integer}
        env: {type: object, additionalProperties: {type: string}, description: "form's own marks, and variables that are not sealed yet; form's --json adds those that its key opens"}
        sealed_env: {type: object, additionalProperties: {type: string}, description: "the other variables, as boxes; see docs/reference/wire.md"}
        private: {type: boolean, description: its public ports and domains are closed}
        networks: {type: array, items: {type: string}, description: "absent means the network default; see docs/reference/wire.md"}
        ssh_keys: {type: array, items: {type: string}}
        expose: {type: array, items: {type: string}}
        labels: {type: object, additionalProperties: {type: string}}
        region: {type: string}
        operators: {type: array, items: {type: string}, description: "its hosts: nodes, and keys that vouch for nodes"}
        fence: {$ref: "#/components/schemas/Fence"}
        sleep_seconds: {type: integer, description: the idle time after which a replica sleeps}
        paused: {type: boolean, description: "its replicas sleep, and refuse requests"}
        any_host: {type: boolean, description: the owner has chosen to name no hosts}
        leaving: {type: array, items: {type: string}, description: former hosts that may still hand over}
        partition: {type: string}
        voters: {type: array, items: {type: string}}
        delegates: {type: array, items: {type: string}}
        replicate: {enum: [sync, strict, async, "off"], description: absent is like off}
        copies: {type: integer, description: "with the holder's own; absent means 3"}
        domains: {type: array, items: {type: string}, description: "the rules of the own domains; see docs/reference/wire.md"}
        restoring: {type: array, items: {type: integer}, description: the slots that have an unfinished restore}
        held_for: {type: array, items: {type: string}, description: "the secrets that must be set before the app starts; $ marks a variable, and * stands for unknown ones"}
        backups: {$ref: "#/components/schemas/BackupSchedule"}
        jobs: {type: array, items: {$ref: "#/components/schemas/Job"}}
        jobs_paused: {type: boolean, description: the jobs run only on request}
        frozen: {type: boolean, description: "two different statements were signed for one change; the spec stays as it was at the start of its epoch until the owner changes it"}
        gpu: {type: string}
    Detail:
      type: object
      properties:
        public: {type: string, description: "as in a claim; it ends in (detail TAG)"}
        text: {type: string}
    VariablesKept:
      type: object
      properties:
        count: {type: integer}
    Desired:
      type: object
      properties:
        replicas: {type: integer}
        phase: {enum: [running, stopped]}
    Health:
      type: object
      properties:
        ok: {type: boolean}
        unwritable: {type: boolean, description: "the node cannot write to its disk, and so accepts no change"}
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
        public: {type: boolean, description: "the root key has published a ticket, so anybody may be a member"}
        any_owner: {type: boolean, description: "the root key admits owners without a ticket; absent if false"}
        prefix4: {type: string, description: the IPv4 prefix of the mesh}
        zone: {type: string, description: the DNS suffix of the mesh's names}
    Self:
      type: object
      properties:
        node: {$ref: "#/components/schemas/Node"}
        network: {$ref: "#/components/schemas/Network"}
        has_root: {type: boolean}
        limited_key: {type: boolean, description: "the request has named a limited key on the unix socket"}
        accept: {type: string}
        api: {type: string}
        web: {type: string}
        gateway: {type: string, description: "HOST:PORT of the IPFS gateway for published packs, or off"}
        metrics: {type: string}
        data_dir: {type: string}
        uptime_seconds: {type: number}
        warnings: {type: array, items: {type: string}}
        alone: {type: string, description: "why the node is not connected to its network, and what to do"}
    NodeName:
      type: object
      properties:
        key: {type: string}
        name: {type: string}
    Node:
      type: object
      properties:
        key: {type: string}
        name: {type: string, description: "a DNS label that the node chose; not unique, may be empty"}
        addrs: {type: array, items: {type: string}}
        cpus: {type: integer}
        memory_bytes: {type: integer}
        disk_bytes: {type: integer}
        free_memory_bytes: {type: [integer, "null"], description: "offered memory that its replicas leave free"}
        stranger_limits: {$ref: "#/components/schemas/StrangerLimits"}
        free_disk_bytes: {type: [integer, "null"], description: "offered disk space that its replicas leave free"}
        labels: {type: object, additionalProperties: {type: string}}
        region: {type: string}
        version: {type: string}
        features: {type: array, items: {type: string}, description: "see docs/reference/codes.md"}
        accel: {type: string}
        draining: {type: boolean}
        restarts: {type: integer}
        live: {enum: [alive, suspect, dead, unknown]}
        self: {type: boolean}
        instances: {type: integer}
        copies: {type: integer, description: the copies that it keeps as a standby}
        holds: {type: array, items: {type: string}}
        operator: {type: string, description: the operator that the root key assigned it to}
        operators: {type: array, items: {type: string}}
        operated: {type: string, format: byte}
        equivocations: {type: array, items: {$ref: "#/components/schemas/Equivocation"}}
        twin: {type: string, description: the address of a second host with the node's key}
        contact: {type: string, description: how to reach its operator}
        vouches: {type: array, description: at most 16, items: {$ref: "#/components/schemas/Vouch"}}
    Vouch:
      type: object
      properties:
        by: {type: string}
        node: {type: string}
        cpus: {type: integer, description: "the most that counts; 0 means no limit"}
        memory_bytes: {type: integer, description: likewise}
        region: {type: string}
        domain: {type: string, description: the failure domain}
        withdrawn: {type: boolean, description: only in the output of form}
    Equivocation:
      type: object
      description: A version for which the node signed two different statements.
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
        ipfs_root: {type: string, description: only if the pack is published and this node serves it}
        kept: {type: boolean, description: the node keeps the published pack even if no instance uses it}
        package_roots: {type: array, items: {type: string}, description: the IPFS roots under which this node serves the pack with its kept packages}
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
        roles: {type: array, items: {enum: [node, operator, owner, root]}, description: empty if the member was removed}
        admissions: {type: array, items: {$ref: "#/components/schemas/MemberAdmission"}}
        removed: {type: boolean, description: "in some or all roles"}
        returns: {type: boolean, description: "the root key can readmit this removed owner, with its instances"}
        quota: {$ref: "#/components/schemas/Quota"}
        uses: {$ref: "#/components/schemas/Quota"}
        fence: {$ref: "#/components/schemas/Fence"}
        copies_disk_bytes: {type: integer, description: the part of the disk in uses that standbys keep}
        budget_bytes: {type: integer, description: "the most memory that its statements may take on a node; absent without a budget"}
        state_bytes: {type: integer, description: "how much of the budget they take; only for the member, and on the unix socket"}
    MemberAdmission:
      type: object
      properties:
        role: {type: string}
        invite: {type: [string, "null"], description: "the key of its invite; null if the root key admitted it"}
        expires: {type: [string, "null"], format: date-time, description: when that invite expires; the member stays}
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
        public: {type: boolean, description: its ticket is meant to be published}
        max_members: {type: integer, description: of a public ticket}
    Invite:
      type: object
      properties:
        ticket: {type: string}
        expires: {type: string, format: date-time}
        budget_bytes: {type: integer, description: of a public ticket}
        max_members: {type: integer, description: of a public ticket}
        served_at: {type: array, items: {type: string}, description: the domains at which the node serves a public ticket}
    SubmitResponse:
      type: object
      properties:
        ids: {type: array, items: {type: string}}
    MemberStatements:
      type: object
      properties:
        statements: {type: array, items: {type: string, contentEncoding: base64}}
        state_bytes: {type: integer, description: "in a public network, the memory that the key's statements take"}
        copies: {type: array, items: {$ref: "#/components/schemas/NodeCopies"}, description: "the copies that a revocation of the key must list"}
    NodeCopies:
      type: object
      properties:
        node: {type: string}
        slots: {type: string, contentEncoding: base64, description: "nine bytes for each replica; see docs/reference/wire.md"}
    Statements:
      type: object
      properties:
        owner: {type: string}
        statements: {type: array, items: {type: string, contentEncoding: base64}}
        budget_bytes: {type: integer, description: "the owner's budget, if it has one"}
    Disk:
      type: object
      properties:
        slot: {type: integer}
        name: {type: string, description: "the same for all replicas; a disk is restored when its owner asks for this name again"}
        state: {enum: [in use, aside, volumes, unused volumes, checkpoint], description: "volumes is the disk with a replica's volumes; unused volumes belong to a replica that left the node"}
        size_bytes: {type: integer}
        used_bytes: {type: integer, description: "bytes that files occupy; 0 if unknown"}
        has_data: {type: boolean}
        since: {type: [string, "null"], format: date-time, description: when it was set aside}
        until: {type: [string, "null"], format: date-time, description: when the node deletes it at the latest}
        reason: {type: string}
        pack: {type: string, description: "CID of the pack that last ran with it; empty if unknown"}
        undone: {type: boolean, description: the set-aside disk of a release that the node has undone}
        damaged: {type: boolean, description: a checkpoint that cannot be restored until a standby has repaired it}
        before_release: {type: boolean, description: a checkpoint that the node made when a release replaced its pack}
        disk_bytes: {type: integer, description: "of a checkpoint: the size of the replica's disk, if it is included; size_bytes is 0 without volumes"}
        replaced_by: {type: string, description: "of a checkpoint: the ID of the restore that has replaced its content"}
        restored: {type: string, description: the ID of the last restore whose data the node has given to the replica}
    Job:
      type: object
      properties:
        name: {type: string}
        cron: {type: string}
        zone: {type: string, description: absent means UTC}
        command: {type: array, items: {type: string}, description: empty while it is sealed}
        sealed_command: {type: string}
        timeout_seconds: {type: integer, description: absent means a day}
        service: {type: string, description: "the compose service, if several share the VM"}
        from_pack: {type: boolean, description: the next ship replaces it}
    JobStatus:
      type: object
      properties:
        name: {type: string}
        cron: {type: string}
        zone: {type: string, description: absent means UTC}
        command: {type: array, items: {type: string}, description: empty while it is sealed}
        sealed_command: {type: string}
        timeout_seconds: {type: integer, description: absent means a day}
        service: {type: string, description: "the compose service, if several share the VM"}
        from_pack: {type: boolean, description: the next ship replaces it}
        next: {type: [string, "null"], format: date-time}
        late_since: {type: [string, "null"], format: date-time, description: "a run is due, and has not started for five minutes or more"}
        waits: {type: string, description: why no run can start}
        problem: {type: string, description: "empty unless the job is late, or its last run has failed or follows missed ones"}
    JobRun:
      type: object
      properties:
        id: {type: string}
        job: {type: string}
        due: {type: [string, "null"], format: date-time, description: null for a run on request}
        state: {enum: [running, succeeded, failed, timed-out, interrupted, lost]}
        started: {type: string, format: date-time}
        duration_seconds: {type: number}
        exit_code: {type: [integer, "null"]}
        reason: {type: string, description: why it has no exit code}
        missed: {type: integer, description: due times since the previous run that had none}
        slot: {type: integer}
        node: {type: string, description: the node that has the output}
    JobReport:
      type: object
      properties:
        jobs: {type: array, items: {$ref: "#/components/schemas/JobStatus"}}
        runs: {type: array, items: {$ref: "#/components/schemas/JobRun"}, description: oldest first}
        leader: {type: string, description: the node that starts runs}
    JobOutput:
      type: object
      properties:
        output: {type: string, description: base64}
        dropped_bytes: {type: integer}
    Fence:
      type: object
      properties:
        egress: {type: string, description: "none, or the allowed names and networks, separated by commas; absent allows all"}
        from_file: {type: boolean, description: "a file has set egress, and may replace it"}
        isolated: {type: boolean, description: its guests are not on the mesh}
        expires: {type: integer, description: "when its VMs stop, in Unix seconds"}
    BackupSchedule:
      type: object
      properties:
        every_seconds: {type: integer}
        keep: {type: string, description: "such as last=7,daily=7,weekly=4"}
    Load:
      type: object
      properties:
        cpu_cores: {type: number}
        memory_bytes: {type: integer}
        disk_bytes: {type: integer, description: "the host's space for the replica's disk and volumes"}
        standby_bytes: {type: integer, description: "for a standby's copy of them"}
        retained_bytes: {type: integer, description: "for checkpoints, and disks that the replica no longer uses"}
        read_bytes_per_second: {type: number}
        written_bytes_per_second: {type: number}
        received_bytes_per_second: {type: number}
        sent_bytes_per_second: {type: number}
    ReplicaLoad:
      type: object
      properties:
        owner: {type: string}
        instance: {type: string}
        name: {type: string, description: "empty if the node does not know it"}
        slot: {type: integer}
        source: {enum: [measured, partial, fake], description: "partial lacks the traffic of disks and network; fake also lacks CPU and memory"}
        state: {enum: [running, standby, stored]}
        reserved_cpus: {type: integer}
        reserved_memory_bytes: {type: integer}
        reserved_disk_bytes: {type: integer}
        load: {$ref: "#/components/schemas/Load"}
    LoadSeries:
      type: object
      properties:
        owner: {type: string}
        instance: {type: string}
        name: {type: string, description: "empty if the node does not know it"}
        slot: {type: integer}
        source: {enum: [measured, partial, fake], description: "partial lacks the traffic of disks and network; fake also lacks CPU and memory"}
        points: {type: array, items: {$ref: "#/components/schemas/LoadPoint"}, description: "oldest first; a step without measurements has none"}
    LoadPoint:
      type: object
      properties:
        time: {type: string, format: date-time, description: the start of the step}
        seconds: {type: number, description: how much of the step was measured}
        load: {$ref: "#/components/schemas/Load"}
    ReceiptPage:
      type: object
      properties:
        receipts: {type: array, items: {type: string, contentEncoding: base64}, description: "see docs/reference/wire.md; the last page ends with the open receipt"}
        next: {type: integer, description: "the value of from for the next page; 0 on the last page"}
    ReceiptOwner:
      type: object
      properties:
        owner: {type: string}
    BackupStatus:
      type: object
      properties:
        slot: {type: integer}
        last: {type: string, description: "the ID of the newest backup; empty if there is none"}
        last_made: {type: [string, "null"], format: date-time}
        running: {type: boolean, description: "a backup is being made, or was requested"}
        requested: {type: string, description: the ID of the last backup that was made on request}
        failure: {type: string, description: "why the last attempt failed, or why old backups could not be deleted after it"}
        trouble: {type: string, description: why the running backup waits for its store}
        waits: {type: string, description: why no backup can begin}
        lacks: {type: string, description: what the last backup leaves out}
        damaged: {type: integer, description: earlier backups whose index or objects were not intact at the last one}
        overdue: {type: boolean, description: "the backup is late by half its interval, and by at least 15 minutes"}
        same_disk: {type: boolean, description: "the backups are on the file system of the node's data"}
        same_disk_accepted: {type: boolean, description: the owner or an operator had accepted that when the schedule was set}
        schedule: {type: string, description: "the SHA-256 sum of the secret that the node follows; empty if it has none"}
        follows: {$ref: "#/components/schemas/BackupSchedule"}
    BackupRequest:
      type: object
      properties:
        slot: {type: integer}
        full: {type: boolean, description: use nothing of earlier backups}
    CheckedPlace:
      type: object
      properties:
        folder: {type: string, description: its absolute path on the node}
        same_disk: {type: boolean, description: "the folder is on the file system of the node's data"}
        by_operator: {type: boolean, description: "the node's operator has set backup-dir"}
        versioned: {type: boolean, description: the bucket keeps deleted objects}
    LeftVolumes:
      type: object
      properties:
        secrets: {type: array, items: {type: string}, description: the names of the secrets that the instance had}
        standby: {type: boolean, description: "a standby's copy, which may lack the last writes"}
        origin: {type: string, description: "a decimal number that all copies of the same data have; epochs compare only among those"}
        epoch: {type: string, description: "if they had copies: the epoch of their last write, as a decimal number"}
        write: {type: integer, description: the number of that write in its epoch}
        id: {type: string, description: "the name to pass with the verb inherit"}
        name: {type: string, description: of the instance}
        slot: {type: integer}
        pack: {type: string, description: "CID of the pack that ran last; empty if unknown"}
        size_bytes: {type: integer, description: "of the volumes; 0 if the replica had none"}
        disk_bytes: {type: integer, description: "the size of the replica's disk, if the node has kept that too"}
        stopping: {type: boolean, description: "its VM has not left yet, so it is not known whether the node keeps the disk"}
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
    Page:
      type: object
      properties:
        entries: {type: array, items: {$ref: "#/components/schemas/Entry"}}
        more: {type: boolean, description: "there are later requests; ask for those after the last one, without tail"}
    Entry:
      type: object
      description: a request for a site; its texts are printable ASCII, with %XX for other bytes
      properties:
        time: {type: string, format: date-time, description: "when the response ended; on one node, each is later than the one before"}
        client: {type: string, description: "an address, or a network such as 203.0.113.0/24"}
        scheme: {type: string}
        host: {type: string}
        method: {type: string}
        path: {type: string, description: without the query string}
        protocol: {type: string}
        status: {type: integer, description: 0 if the client left before the response began}
        bytes: {type: integer, description: of the response's body}
        seconds: {type: number}
        broken: {type: boolean, description: the response ended half-way}
        referrer: {type: string, description: only its scheme and host}
        user_agent: {type: string}
        dropped: {type: integer, description: earlier requests that the node could not record}
    SecretSalt:
      type: object
      properties:
        name: {type: string}
        salt: {type: string, format: byte}
    NodeOperator:
      type: object
      properties:
        operator: {type: string, description: an owner's key; empty removes the assignment}
    Forgotten:
      type: object
      properties:
        node: {type: string}
    CheckpointRequest:
      type: object
      properties:
        slot: {type: integer}
        verb: {enum: [take, return, drop, inherit, bind]}
        restore: {type: string, description: "with bind: the ID of the restore"}
        with_disk: {type: boolean, description: "with take: include the replica's disk"}
        disk: {$ref: "#/components/schemas/DiskTarget"}
        name: {type: string}
        why: {type: string}
    DiskTarget:
      type: object
      description: "with return: also restore the checkpoint's disk, if the replica's next start has this disk and pack"
      properties:
        name: {type: string}
        pack: {type: string}
        leaves: {type: string, description: "the present pack, if the restore changes it"}
    FlowReport:
      type: object
      properties:
        at: {type: string, format: date-time}
        within_seconds: {type: integer}
        matches: {type: array, items: {$ref: "#/components/schemas/FlowMatch"}, description: the best first}
        gaps: {type: array, items: {$ref: "#/components/schemas/FlowGap"}}
        nearest: {type: [string, "null"], format: date-time, description: "only if nothing matches: the start of a flow that would match within 26 hours"}
    FlowGuest:
      type: object
      properties:
        instance: {type: string}
        name: {type: string}
        slot: {type: integer}
        owner: {type: string}
    FlowMatch:
      type: object
      properties:
        guest: {$ref: "#/components/schemas/FlowGuest"}
        by: {type: string, enum: [destination, source, source-port], description: "source-port: only the port is equal, and this host has a private address"}
        certain: {type: boolean, description: "false: the log has only a summary of count flows, which also matches some other addresses"}
        count: {type: integer}
        first: {type: string, format: date-time}
        last: {type: string, format: date-time}
        flows: {type: array, items: {$ref: "#/components/schemas/Flow"}, description: "at most 20, the nearest first"}
    Flow:
      type: object
      properties:
        protocol: {type: string, enum: [tcp, udp]}
        source: {type: string, description: the host's address and port}
        destination: {type: string}
        start: {type: string, format: date-time}
        last_seen: {type: string, format: date-time}
        refused: {type: boolean, description: "the node has refused the attempt, and sent nothing; source is then 0.0.0.0:0"}
    FlowGap:
      type: object
      properties:
        from: {type: string, format: date-time}
        to: {type: string, format: date-time}
        code: {type: string, enum: [not-kept, overflow, interrupted, older-shim, damaged]}
        reason: {type: string}
        guest: {$ref: "#/components/schemas/FlowGuest", description: missing if the flows of any replica may be lost}
    StrangerLimits:
      type: object
      description: What the guests of strangers may use of a node together, per second. 0 means no limit.
      properties:
        send_bytes: {type: integer}
        receive_bytes: {type: integer}
        connections: {type: integer}
        disk_bytes: {type: integer}
        disk_operations: {type: integer}
        closed_ports: {type: array, items: {type: integer}}
    Shutdown:
      type: object
      properties:
        replicas: {type: array, items: {$ref: "#/components/schemas/Departure"}}
    Departure:
      type: object
      properties:
        name: {type: string}
        slot: {type: integer}
        to: {type: string, description: "the name of the node that runs the replica now; absent if it has not moved"}
    Refusal:
      type: object
      properties:
        owner: {type: string}
        instance: {type: string, description: "its ID; absent if all of the owner's instances are refused"}
        name: {type: string, description: of the instance}
        reason: {type: string}
        since: {type: string, format: date-time}
    Refused:
      type: object
      properties:
        refusal: {$ref: "#/components/schemas/Refusal"}
        undone: {type: boolean}
        stopped: {type: array, items: {type: string}, description: "the replicas that ran on the node, as NAME/SLOT"}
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
        code: {type: string, description: "the reason for programs; see docs/reference/codes.md"}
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
        time: {type: string, format: date-time, description: when the node received the line; a stored line may lack it}
    Event:
      type: object
      properties:
        time: {type: string, format: date-time}
        kind: {enum: [instance.created, instance.changed, instance.deleted, replica.phase, replica.gone, status.changed]}
        instance: {type: string}
        node: {type: string}
        slot: {type: integer}
        phase: {type: string}
        detail: {type: string}
        code: {type: string, description: "of a replica's reason in detail; see docs/reference/codes.md"}
    Forecast:
      type: object
      properties:
        replicas: {type: array, items: {$ref: "#/components/schemas/ReplicaForecast"}, description: those that the node runs}
        copies: {type: array, items: {$ref: "#/components/schemas/CopyForecast"}, description: "those that it keeps as a standby, or as a holder that another would replace"}
        voters: {type: array, items: {$ref: "#/components/schemas/VoterForecast"}, description: the groups of voters that it belongs to}
        has_root_key: {type: boolean, description: the node reports that it has the network's root key}
        root_key_nodes: {type: array, items: {type: string}, description: the other live nodes that report it}
    ReplicaForecast:
      type: object
      properties:
        instance: {type: string}
        slot: {type: integer}
        verdict: {enum: [restarts, waits, needs-owner, stopped]}
        to: {type: string, description: its next node}
        with_data: {type: boolean, description: that node has a copy of its disks}
        loss: {enum: [nothing, last-seconds, since, everything], description: what its disks would lose if the node never returned}
        loss_since: {type: integer, description: "with the loss since: the time in Unix seconds, if it is known"}
        needs_accept_loss: {type: boolean, description: the owner's takeover would have to allow the loss of confirmed writes}
        unsynced_seconds: {type: integer, description: "the age up to which writes that no program has synced are lost too; absent: a minute"}
        lacks_pack: {type: boolean, description: only the dying node reports that it has the pack}
        lacks_secrets: {type: boolean, description: no other node has all its secrets}
        obstacle: {enum: [only-copy, no-node, no-majority, no-secrets], description: why it would wait}
        why: {type: string, description: the same for people}
    CopyForecast:
      type: object
      properties:
        instance: {type: string}
        slot: {type: integer}
        holder: {type: string, description: "after the takeover, if the holder is the node that dies"}
        standbys_in_step: {type: integer, description: the other standbys}
        standbys_wanted: {type: integer}
        automatic_takeover: {type: boolean, description: "a standby would take over without the owner, should the holder die too before there is a new copy"}
        to: {type: string, description: the node that would get a new copy}
        at_once: {type: boolean, description: otherwise after ten minutes}
        writes_wait: {type: boolean, description: the replica could confirm no write until a standby is in step}
        holder_absent: {type: boolean, description: the holder does not answer already}
        last_copy: {type: boolean, description: "with holder_absent: no other node that answers has a whole copy"}
    VoterForecast:
      type: object
      properties:
        instance: {type: string}
        slot: {type: integer, description: "of the copies that they vote on, or -1 for a partition contract"}
        voters: {type: integer}
        left: {type: integer}
        majority: {type: boolean}
    Turns:
      type: object
      description: How often the owner had changed three protections of a deleted instance, as far as the node knew.
      properties:
        fence: {type: integer}
        hosts: {type: integer}
        password: {type: integer}
    PastEvent:
      type: object
      description: One entry of a node's history. Later versions may add kinds.
      properties:
        time: {type: string, format: date-time}
        kind: {type: string, description: "Of a replica: started, took-over, moved, took-back, gave-back, handed-over, trimmed, released, stopped, resumed, restarted, undid. Of its VM: vm-started, vm-ended, vm-not-started, vm-on-bridge, vm-not-on-bridge, port-blocked, egress-refused, expired, woke, sleep-failed, vm-upgraded, vm-not-limited, lease-lost. Of visitors or a guest's connections: limit-reached. Of its copies: standby-in-step, standby-dropped, writes-slowed, copy-taken-over, copy-given-up, copy-repaired, copy-saved, copy-removed. Of its scheduled backups: backup-made, backup-failed, backup-overdue, backup-damaged. Of its scheduled jobs: job-failed, job-missed, job-late. Of an owner's webhooks: webhook-failed. Of access to a replica: exec, terminal, volumes, volumes-erased, exec-refused, terminal-refused, volumes-refused, port-refused. Of a node: node-dead, node-alive, node-joined, node-left, synchronised, not-synchronised, disk-full, disk-free, gave-way, key-used-twice, clocks-differ, clocks-agree, draining, not-draining, refused, not-refused, formd-started, formd-stopped, configuration-changed, version-changed. Of an instance: instance-created, instance-changed, instance-deleted, vouch-withdrawn, secret-set, secret-removed. Of members: owner-joined, owner-left, quota-changed, over-quota, within-quota, device-added, device-removed, ticket-revoked."}
        node: {type: string, description: the node that it is about}
        instance: {type: string, description: the ID; empty if the event is about a node}
        name: {type: string, description: of the instance}
        owner: {type: string, description: of the instance}
        slot: {type: integer, description: "the replica, or -1 for the whole instance"}
        signer: {type: string, description: the key that signed the session of an access to a replica}
        hosts: {type: array, items: {type: string}, description: "with instance-deleted: the hosts that the instance named"}
        fence: {$ref: "#/components/schemas/Fence"}
        had_password: {type: boolean, description: "with instance-deleted: its site had a password"}
        turns: {$ref: "#/components/schemas/Turns"}
        node_name: {type: string, description: "with node-left: the name that the node had"}
        before: {type: array, items: {type: string}, description: "about placement: the nodes that had the replica"}
        after: {type: array, items: {type: string}, description: "about placement: the nodes that have it from now on"}
        reason: {type: string, description: "about placement: why, for people"}
        text: {type: string, description: "what happened, in one line for people"}
        operator: {type: boolean, description: only the node's operator sees the event}
    FetchProgress:
      type: object
      properties:
        stage: {enum: [root, base, image, done]}
        bytes: {type: integer}
        total_bytes: {type: integer}
        moved_bytes: {type: integer}
        done: {type: boolean}
