// Package e2e tests the built programs from the outside: swarms of formd processes, real VMs, the
// console in Chromium, and the commands in the docs.
//
// The tests named TestE2E… need the tag e2e, the programs' folder in FORMATION_BIN, and a base in
// FORMATION_BASE. make e2e prepares and runs them. FORMATION_DRIVER=fake runs many without VMs.
//
// swarm_test.go starts the nodes and runs form. tour_test.go follows one app through the whole system.
package e2e
