package sitedns

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// Resolver looks names up as absolute names.
type Resolver struct{ recursive *net.Resolver }

// NewResolver returns a Resolver that asks a server. The zero address means the host's resolver.
func NewResolver(server netip.AddrPort) *Resolver {
	if !server.IsValid() {
		return &Resolver{net.DefaultResolver}
	}
	return &Resolver{resolverAt(server)}
}

func resolverAt(server netip.AddrPort) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server.String())
	}}
}

// LookupTXT is the value for Config.LookupTXT.
func (r *Resolver) LookupTXT(ctx context.Context, name string) ([]string, error) {
	texts, err := r.recursive.LookupTXT(ctx, name+".")
	return texts, withoutServer(err)
}

// LookupAddresses returns the IPv4 and IPv6 addresses of a name.
func (r *Resolver) LookupAddresses(ctx context.Context, name string) ([]netip.Addr, error) {
	at, err := r.recursive.LookupNetIP(ctx, "ip", name+".")
	return at, withoutServer(err)
}

// withoutServer removes the server of resolv.conf from an error. Owners read the error, and another server
// may have been asked.
func withoutServer(err error) error {
	if failure, ok := errors.AsType[*net.DNSError](err); ok {
		plain := *failure
		plain.Server = ""
		return &plain
	}
	return err
}
