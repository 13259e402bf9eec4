// Package ingress serves replicas to the public: HTTP sites by name, and plain TCP and UDP ports.
//
// [Ingress.Set] replaces everything that is served, and may be called at any time. The package
// reaches replicas through a [Dialer], and knows nothing about instances.
//
// Guarantees:
//   - A request is tried on up to three replicas if nothing of it was sent yet, or if it is
//     idempotent (RFC 9110, 9.2.2) and none of its body was sent. An idempotent request is also
//     retried if a replica breaks off a response whose Content-Length is at most 64 KiB.
//   - A request that times out on a replica is never retried. The client's error names the limit
//     ([Limits]).
//   - A failed replica is avoided until it accepts a connection again.
//   - A replica that is not ready gets no new traffic and keeps its open connections. A replica
//     that is no longer listed keeps them for [Limits.Drain]. A replica that is gone loses them at
//     once.
//   - X-Forwarded-For contains the client's address, and never a value that the client sent. Only
//     [Config.TrustedProxies] can name another client than their own address.
//   - Connections are limited in total and per client (for IPv6, per /64). Every wait that a client
//     can cause is limited too, except in a WebSocket or a gRPC call.
//   - The ingress never has the key of a [Service.PassThrough] site, and forwards no request for it.
//     It retries only the dialling of such a site's connections.
//
// Not guaranteed: that datagrams arrive, or that a longer response, or one without a length, is
// complete if its replica dies. Such a response breaks off.
package ingress
