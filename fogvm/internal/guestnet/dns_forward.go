package guestnet

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/miekg/dns"
)

const (
	resolvConf        = "/etc/resolv.conf"
	nameServerTimeout = 3 * time.Second
)

// nameServers rereads the host's name servers for each query, because networks change.
func nameServers() []string {
	c, err := dns.ClientConfigFromFile(resolvConf)
	if err != nil || len(c.Servers) == 0 {
		return []string{"127.0.0.1:53"} // the default in resolv.conf(5)
	}
	out := make([]string, len(c.Servers))
	for i, s := range c.Servers {
		out[i] = net.JoinHostPort(s, c.Port)
	}
	return out
}

// forwardQuery tries each of the host's name servers up to twice, until NOERROR or NXDOMAIN.
func (r *resolver) forwardQuery(ctx context.Context, q *dns.Msg) (*dns.Msg, error) {
	ask := new(dns.Msg)
	ask.SetQuestion(q.Question[0].Name, q.Question[0].Qtype)
	ask.CheckingDisabled = q.CheckingDisabled
	opt := q.IsEdns0()
	ask.SetEdns0(maxAnswer, opt != nil && opt.Do())
	servers := r.servers()
	err := errors.New("no name server")
	for _, s := range append(servers, servers...) {
		var got *dns.Msg
		got, err = r.queryServer(ctx, "udp", s, ask)
		if err == nil && got.Truncated {
			got, err = r.queryServer(ctx, "tcp", s, ask)
		}
		if err == nil && (got.Rcode == dns.RcodeSuccess || got.Rcode == dns.RcodeNameError) {
			return got, nil
		}
		if err == nil {
			err = errors.New("the name server answers " + dns.RcodeToString[got.Rcode])
		}
		if ctx.Err() != nil {
			break
		}
	}
	return nil, err
}

func (r *resolver) queryServer(ctx context.Context, network, server string, m *dns.Msg) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, nameServerTimeout)
	defer cancel()
	dial := r.host.Dial
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	c, err := dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	client := dns.Client{Net: network, UDPSize: maxAnswer, Timeout: nameServerTimeout}
	got, _, err := client.ExchangeWithConnContext(ctx, m, &dns.Conn{Conn: c, UDPSize: maxAnswer})
	return got, err
}
