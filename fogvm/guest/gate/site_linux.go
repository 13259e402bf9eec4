package gate

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"github.com/formthefog/formation/crdt/policy"
	guestsite "github.com/formthefog/formation/fogvm/guest/site"
)

// startSite ends TLS for the life of the process, if the instance has a site. It takes the port before any
// program can.
func (v *vm) startSite() error {
	u, err := v.keys.Unlocked()
	if err != nil {
		return err
	}
	app, hasSite := policy.SitePort(&u.Spec)
	if !hasSite {
		return nil
	}
	s, err := guestsite.New(guestsite.Config{
		Guest: v.keys,
		DialApp: func(ctx context.Context) (net.Conn, error) {
			c, err := v.dialPort(ctx, app.Number)
			if err != nil {
				return nil, err
			}
			return c, nil
		},
	})
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp4", ":"+strconv.Itoa(policy.SiteTLSPort))
	if err != nil {
		return fmt.Errorf("its site: %w", err)
	}
	go func() { v.log.Error("the site has ended", "err", s.Run(context.Background(), l)) }()
	return nil
}
