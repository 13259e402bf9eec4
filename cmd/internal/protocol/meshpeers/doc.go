// Package meshpeers derives the peers, addresses and DNS names of the mesh from a View. Its functions
// are pure, and both nodes and devices use them.
package meshpeers
