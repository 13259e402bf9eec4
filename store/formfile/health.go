package formfile

import (
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/formthefog/formation/store/run"
)

// Defaults and ranges of HEALTHCHECK.
const (
	defaultInterval = 10 * time.Second
	defaultTimeout  = 5 * time.Second
	defaultRetries  = 3
)

// parseHealth parses
//
//	HEALTHCHECK [options] CMD command          shell or exec form
//	HEALTHCHECK [options] TCP [host:]port
//	HEALTHCHECK [options] HTTP port[/path] | http://localhost:port/path
//
// where the host can only be the instance itself.
func (p *parser) parseHealth(in *instr) {
	h := &Health{Interval: defaultInterval, Timeout: defaultTimeout, Retries: defaultRetries}
	p.file.Health, p.file.StartPeriod = nil, 0 // an image's check is replaced as a whole
	opts, off, ok := p.leading(in)
	if !ok {
		return
	}
	ok = p.healthOptions(in, h, opts)
	kindEnd := strings.IndexAny(in.text[off:], " \t")
	if kindEnd < 0 {
		kindEnd = len(in.text) - off
	}
	kind := in.text[off : off+kindEnd]
	arg := off + kindEnd
	arg += len(in.text[arg:]) - len(strings.TrimLeft(in.text[arg:], " \t"))
	if kind == "" {
		p.errorf(in.start(), "HEALTHCHECK needs CMD, TCP or HTTP").hint("%s", rules["HEALTHCHECK"].usage)
		return
	}
	h.Kind = strings.ToLower(kind)
	if h.Kind == "none" && strings.TrimSpace(in.text[arg:]) == "" {
		return // what a Dockerfile writes to have none
	}
	if h.Kind != "cmd" && h.Kind != "tcp" && h.Kind != "http" {
		p.errorf(in.pos(off), "HEALTHCHECK cannot be %s%s", show(kind), didYouMean(kind, []string{"CMD", "TCP", "HTTP"})).hint("CMD, TCP or HTTP")
		return
	}
	if strings.TrimRight(in.text[arg:], " \t") == "" {
		p.errorf(in.pos(off), "HEALTHCHECK %s needs an argument", strings.ToUpper(kind)).hint("%s", rules["HEALTHCHECK"].usage)
		return
	}
	if h.Host != "" && h.Kind != "http" {
		p.errorf(in.pos(off), "HEALTHCHECK --host names the Host of an HTTP request; %s has none", strings.ToUpper(h.Kind)).hint("HEALTHCHECK --host=%s HTTP 8080/up", h.Host)
		return
	}
	if h.Kind == "cmd" {
		argv, good := p.command(in, arg, true)
		ok = ok && good
		if len(strings.Join(argv, " ")) > MaxValueBytes {
			p.errorf(in.pos(arg), "HEALTHCHECK CMD is longer than %d bytes", MaxValueBytes)
			return
		}
		h.Command = argv
	} else {
		ok = p.healthTarget(in, h, arg) && ok
	}
	if ok {
		p.file.Health = h
	}
}

func (p *parser) healthOptions(in *instr, h *Health, ws []word) bool {
	var known []word
	for _, w := range ws {
		switch name, _, _ := strings.Cut(w.text, "="); name {
		case "--start-interval":
			p.warnf(in.pos(w.off), "%s is not needed here: until the first success a failure does no harm", name)
		default:
			known = append(known, w)
		}
	}
	opts, _, ok := p.options(in, known, "interval", "timeout", "retries", "host", "start-period")
	var startPeriod time.Duration
	durations := []struct {
		name        string
		to          *time.Duration
		least, most time.Duration
	}{
		{"interval", &h.Interval, time.Second, time.Hour},
		{"timeout", &h.Timeout, 100 * time.Millisecond, 10 * time.Minute},
		{"start-period", &startPeriod, 0, run.MaxStartPeriod * time.Second},
	}
	for _, d := range durations {
		w, has := opts[d.name]
		if !has {
			continue
		}
		v, good := parseDuration(w.text)
		if !good || v < d.least || v > d.most {
			p.errorf(in.pos(w.off), "--%s must be a duration from %s to %s, not %s", d.name, d.least, d.most, show(w.text)).hint("--%s=10s", d.name)
			ok = false
			continue
		}
		*d.to = v
	}
	p.file.StartPeriod = int((startPeriod + time.Second - 1) / time.Second)
	if w, has := opts["retries"]; has {
		n, good := p.number(in.pos(w.off), "--retries", w.text, 1, 100)
		h.Retries, ok = n, ok && good
	}
	if w, has := opts["host"]; has {
		if h.Host = w.text; !isHostName(h.Host) {
			p.errorf(in.pos(w.off), "--host must be a name such as shop.example.org, not %s", show(w.text)).hint("HEALTHCHECK --host=shop.example.org HTTP 8080/up")
			ok = false
		}
	}
	return ok
}

// isHostName says whether a text can stand as the Host of an HTTP request: a name or
// an address, with a port or without.
func isHostName(s string) bool {
	return s != "" && len(s) <= 255 && strings.IndexFunc(s, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune(".-_:[]", r))
	}) < 0
}

// healthTarget parses what TCP and HTTP check.
func (p *parser) healthTarget(in *instr, h *Health, off int) bool {
	ws, ok := p.words(in.line, off, reading{})
	if !ok {
		return false
	}
	if len(ws) > 2 || len(ws) == 2 && (h.Kind == "tcp" || !strings.HasPrefix(ws[1].text, "/")) {
		p.errorf(in.pos(ws[1].off), "HEALTHCHECK %s takes one target", strings.ToUpper(h.Kind)).hint("%s", strings.TrimSpace(in.with(ws[1].off, len(in.text)-ws[1].off, "")))
		return false
	}
	target := ws[0].text
	if h.Kind == "http" {
		h.Path = "/"
		if u, err := url.Parse(target); err == nil && u.Scheme == "http" {
			target = strings.TrimPrefix(target, "http://")
			if u.Port() == "" {
				target = strings.Replace(target, u.Host, u.Host+":80", 1)
			}
		}
		if i := strings.IndexByte(target, '/'); i >= 0 {
			target, h.Path = target[:i], target[i:]
		}
		if len(ws) == 2 {
			h.Path = ws[1].text
		}
		if len(h.Path) > 1024 || strings.ContainsAny(h.Path, " \t\"") {
			p.errorf(in.pos(ws[0].off), "HEALTHCHECK HTTP: the path must be at most 1024 characters without blanks and quotes")
			return false
		}
	}
	if host, port, err := net.SplitHostPort(target); err == nil {
		if host != "" && host != "localhost" && host != "127.0.0.1" && host != "::1" {
			next := in.with(ws[0].off, len(ws[0].raw), port+strings.TrimSuffix(h.Path, "/"))
			if h.Kind == "http" && isHostName(host) {
				next = "to ask it by that name: " + strings.Replace(next, "HEALTHCHECK", "HEALTHCHECK --host="+host, 1)
			}
			p.errorf(in.pos(ws[0].off), "HEALTHCHECK looks only at the instance itself, not at %s", show(host)).hint("%s", next)
			return false
		}
		target = port
	}
	n, good := p.number(in.pos(ws[0].off), "the port", target, 1, 65535)
	h.Port = n
	return good
}
