// Package live is the simulator's tier of real hosts in virtual time. It runs production's
// p2p.Node, with QUIC, DHT, gossip and redialling, and production's statesync.Replica with its log. They
// use a simulated network, inside one testing/synctest bubble. So a run shows what the libraries
// and goroutines really do, and hours pass in minutes. With a confidential instance, the nodes also
// run production's key relay; see package confidential.
//
// Guarantees:
//
//   - Virtual time passes only while every goroutine waits, so a slow computer breaks no time
//     limit.
//   - No real socket is opened, and no file is written.
//   - Each link draws its losses and delays from its own stream of the seed.
//
// Not guaranteed: the same seed does not give the same run, because goroutines and the libraries'
// random numbers are real. Use package des for that.
//
// A Swarm exists only within the bubble of Run.
package live
