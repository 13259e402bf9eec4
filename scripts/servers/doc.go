// Package servers is empty, and keeps a released import path. The tests of whole servers are in
// cmd/internal/rig/e2e/servers.
package servers
