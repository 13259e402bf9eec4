package formfile

import (
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/formthefog/formation/store/run"
)

// Defaults of HEALTHCHECK.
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
	opts, off, ok := p.leadingOptions(in)
	if !ok {
		return
	}
	ok = p.parseHealthOptions(in, h, opts)
	kindEnd := strings.IndexAny(in.text[off:], " \t")
	if kindEnd < 0 {
		kindEnd = len(in.text) - off
	}
	kind := in.text[off : off+kindEnd]
	arg := off + kindEnd
	arg += len(in.text[arg:]) - len(strings.TrimLeft(in.text[arg:], " \t"))
	if kind == "" {
		p.errorf(in.startPos(), "HEALTHCHECK needs CMD, TCP or HTTP").hint("%s", instructions["HEALTHCHECK"].usage)
		return
	}
	h.Kind = strings.ToLower(kind)
	if h.Kind == "none" && strings.TrimSpace(in.text[arg:]) == "" {
		return // HEALTHCHECK NONE, as in a Dockerfile
	}
	if h.Kind != "cmd" && h.Kind != "tcp" && h.Kind != "http" {
		p.errorf(in.posAt(off), "HEALTHCHECK cannot be %s%s", quoteShort(kind), DidYouMean(kind, []string{"CMD", "TCP", "HTTP"})).hint("CMD, TCP or HTTP")
		return
	}
	if strings.TrimRight(in.text[arg:], " \t") == "" {
		p.errorf(in.posAt(off), "HEALTHCHECK %s needs an argument", strings.ToUpper(kind)).hint("%s", instructions["HEALTHCHECK"].usage)
		return
	}
	if h.Host != "" && h.Kind != "http" {
		p.errorf(in.posAt(off), "HEALTHCHECK --host applies only to HTTP checks, not to %s", strings.ToUpper(h.Kind)).
			hint("HEALTHCHECK --host=%s HTTP 8080/up", h.Host)
		return
	}
	if h.Kind == "cmd" {
		argv, good := p.parseCommand(in, arg, true)
		ok = ok && good
		if len(strings.Join(argv, " ")) > MaxValueBytes {
			p.errorf(in.posAt(arg), "HEALTHCHECK CMD is longer than %d bytes", MaxValueBytes)
			return
		}
		h.Command = argv
	} else {
		ok = p.parseHealthTarget(in, h, arg) && ok
	}
	if ok {
		p.file.Health = h
	}
}

func (p *parser) parseHealthOptions(in *instr, h *Health, ws []word) bool {
	var known []word
	for _, w := range ws {
		switch name, _, _ := strings.Cut(w.text, "="); name {
		case "--start-interval":
			p.warnf(in.posAt(w.off), "%s is not needed: failed checks do not count before the first success", name)
		default:
			known = append(known, w)
		}
	}
	opts, ok := p.parseOptions(in, known, "interval", "timeout", "retries", "host", "start-period")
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
			p.errorf(in.posAt(w.off), "--%s must be a duration from %s to %s, not %s", d.name, d.least, d.most, quoteShort(w.text)).hint("--%s=10s", d.name)
			ok = false
			continue
		}
		*d.to = v
	}
	p.file.StartPeriod = int((startPeriod + time.Second - 1) / time.Second)
	if w, has := opts["retries"]; has {
		n, good := p.intInRange(in.posAt(w.off), "--retries", w.text, 1, 100)
		h.Retries, ok = n, ok && good
	}
	if w, has := opts["host"]; has {
		if h.Host = w.text; !isHostName(h.Host) {
			p.errorf(in.posAt(w.off), "--host must be a name such as shop.example.org, not %s", quoteShort(w.text)).
				hint("HEALTHCHECK --host=shop.example.org HTTP 8080/up")
			ok = false
		}
	}
	return ok
}

// isHostName reports whether s is a valid Host header: a name or address, with an optional port.
func isHostName(s string) bool {
	return s != "" && len(s) <= 255 && strings.IndexFunc(s, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune(".-_:[]", r))
	}) < 0
}

// parseHealthTarget parses the port and path of a TCP or HTTP check.
func (p *parser) parseHealthTarget(in *instr, h *Health, off int) bool {
	ws, ok := p.splitWords(in.line, off, wordSyntax{})
	if !ok {
		return false
	}
	if len(ws) > 2 || len(ws) == 2 && (h.Kind == "tcp" || !strings.HasPrefix(ws[1].text, "/")) {
		p.errorf(in.posAt(ws[1].off), "HEALTHCHECK %s takes one target", strings.ToUpper(h.Kind)).
			hint("%s", strings.TrimSpace(in.withReplaced(ws[1].off, len(in.text)-ws[1].off, "")))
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
			p.errorf(in.posAt(ws[0].off), "HEALTHCHECK HTTP: the path must have at most 1024 characters, and no spaces or quotes")
			return false
		}
	}
	if host, port, err := net.SplitHostPort(target); err == nil {
		if host != "" && host != "localhost" && host != "127.0.0.1" && host != "::1" {
			next := in.withReplaced(ws[0].off, len(ws[0].raw), port+strings.TrimSuffix(h.Path, "/"))
			if h.Kind == "http" && isHostName(host) {
				next = "to send that name as the Host header: " + strings.Replace(next, "HEALTHCHECK", "HEALTHCHECK --host="+host, 1)
			}
			p.errorf(in.posAt(ws[0].off), "HEALTHCHECK can check only the instance itself, not %s", quoteShort(host)).hint("%s", next)
			return false
		}
		target = port
	}
	n, good := p.intInRange(in.posAt(ws[0].off), "the port", target, 1, 65535)
	h.Port = n
	return good
}
