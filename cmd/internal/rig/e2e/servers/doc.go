// Package servers tests form node add and form node rm from the outside, against real sshd, sudo, apt and
// dpkg. Each server is a private root in namespaces of its own, and the network has no way out.
//
// The tests need root, the tag e2e, and what scripts/servers.sh prepares. make test runs them.
package servers
