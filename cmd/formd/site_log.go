package main

import (
	"os"
	"time"

	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/sitelog"
	"github.com/formthefog/formation/internal/protocol/accesslog"
	"github.com/formthefog/formation/wg/ingress"
)

// openAccessLog also opens the log of a node that no longer keeps one, so that its entries expire. Without
// a log the node still serves its sites.
func (d *formd) openAccessLog() {
	dir := d.dataPath("access-log")
	if _, err := os.Stat(dir); err != nil && d.cfg.AccessLogForm() == "" {
		return
	}
	var err error
	if d.accessLog, err = sitelog.Open(sitelog.Config{Dir: dir, Logger: d.log.With("part", "ingress")}); err != nil {
		d.warnAtStart("the access log of sites may be incomplete: " + err.Error())
	}
}

// configureVisitors gives the ingress its trusted proxies and its access log.
func (d *formd) configureVisitors(c *ingress.Config) (err error) {
	if c.TrustedProxies, err = config.ParseProxies(d.cfg.IngressTrustedProxy); err != nil {
		return usageProblem(err)
	}
	if form := d.cfg.AccessLogForm(); form != "" && d.accessLog != nil {
		c.OnServed = func(s ingress.Served) {
			e := accesslog.Describe(s.Request, s.Visitor.Addr, form)
			e.Scheme, e.Status, e.Bytes, e.Broken = s.Visitor.Scheme(), s.Status, s.Bytes, s.Broken
			e.Seconds = float64(s.Took/time.Microsecond) / 1e6
			d.accessLog.Add(accesslog.Site{Owner: s.Owner, Instance: s.Instance}, e)
		}
	}
	return nil
}
