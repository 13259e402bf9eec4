package guestnet

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/miekg/dns"
)

const nameServerTimeout = 3 * time.Second

// forwardQuery tries each of the host's name servers up to twice, until NOERROR or NXDOMAIN.
func (r *resolver) forwardQuery(ctx context.Context, q *dns.Msg) (*dns.Msg, error) {
	ask := new(dns.Msg)
	ask.SetQuestion(q.Question[0].Name, q.Question[0].Qtype)
	ask.CheckingDisabled = q.CheckingDisabled
	opt := q.IsEdns0()
	ask.SetEdns0(maxAnswer, opt != nil && opt.Do())
	servers := r.servers()
	err := errors.New("no name server")
	for _, s := range slices.Repeat(servers, 2) {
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
	c, err := r.dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	client := dns.Client{Net: network, UDPSize: maxAnswer, Timeout: nameServerTimeout}
	got, _, err := client.ExchangeWithConnContext(ctx, m, &dns.Conn{Conn: c, UDPSize: maxAnswer})
	return got, err
}
