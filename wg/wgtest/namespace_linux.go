package wgtest

import (
	"fmt"
	"os"
	"testing"
)

// Namespace is a network namespace whose methods fail the test on any error.
type Namespace struct {
	*NetNS
	tb testing.TB
}

// NewNamespace creates a namespace for the rest of the test. Without root it skips the test.
func NewNamespace(tb testing.TB, name string) *Namespace {
	tb.Helper()
	if os.Getuid() != 0 {
		tb.Skip("network namespaces need root")
	}
	n, err := AddNetNS(tb.Context(), name)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := n.Remove(); err != nil {
			tb.Error(err)
		}
	})
	return &Namespace{n, tb}
}

// Run runs a command in the namespace and returns its output.
func (n *Namespace) Run(args ...string) string {
	n.tb.Helper()
	out, err := n.Output(n.tb.Context(), args...)
	if err != nil {
		n.tb.Fatal(err)
	}
	return out
}

// Link calls [Connect], and fails the test on an error.
func Link(a *Namespace, nameA, addressA string, b *Namespace, nameB, addressB string) {
	a.tb.Helper()
	if err := Connect(a.tb.Context(), a.NetNS, nameA, addressA, b.NetNS, nameB, addressB); err != nil {
		a.tb.Fatal(err)
	}
}

// NAT masquerades packets that leave through the interface out, and drops unsolicited packets that
// arrive there. masquerade is an nftables flag: "" keeps ports where possible, and "fully-random"
// uses another port for each destination.
func (n *Namespace) NAT(out, masquerade string) {
	n.tb.Helper()
	n.Run("nft", fmt.Sprintf(`
		add table ip nat
		add chain ip nat post { type nat hook postrouting priority 100; }
		add rule ip nat post oifname "%[1]s" masquerade %[2]s
		add table ip filter
		add chain ip filter in { type filter hook input priority 0; }
		add rule ip filter in iifname "%[1]s" ct state new drop
		add chain ip filter forward { type filter hook forward priority 0; }
		add rule ip filter forward iifname "%[1]s" ct state new drop`, out, masquerade))
}
