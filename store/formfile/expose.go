package formfile

import (
	"slices"
	"strings"
)

func (p *parser) parseExpose(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if !ok {
		return
	}
	if p.image != nil && len(ws) == 1 && strings.EqualFold(ws[0].text, "none") {
		p.exposeNone = true
		return
	}
	of := Port{}
	sticky := 0 // offset of the word "sticky"
	for ; len(ws) > 0; ws = ws[:len(ws)-1] {
		last := ws[len(ws)-1]
		if strings.EqualFold(last.text, "public") && !of.Public {
			of.Public = true
		} else if strings.EqualFold(last.text, "sticky") && !of.Sticky {
			of.Sticky, sticky = true, last.off
		} else {
			break
		}
	}
	if len(ws) == 0 {
		p.errorf(in.startPos(), "EXPOSE needs a port").hint("EXPOSE 8080/tcp public")
		return
	}
	if of.Sticky && !of.Public {
		p.errorf(in.posAt(sticky), "sticky needs a public port: it keeps each client of a site on one replica").hint("EXPOSE 8080/tcp public sticky")
		return
	}
	for _, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		if strings.EqualFold(w.text, "public") {
			p.errorf(in.posAt(w.off), "write public once, after the ports that it applies to").hint("EXPOSE 8080/tcp public")
			continue
		}
		if strings.EqualFold(w.text, "sticky") {
			p.errorf(in.posAt(w.off), "write sticky once, after the ports that it applies to").hint("EXPOSE 8080/tcp public sticky")
			continue
		}
		p.exposePort(in, w, of)
	}
}

// sshPort is where the guest's own SSH server listens.
const sshPort = 22

// exposePort adds one port. of carries the Public and Sticky flags of the line.
func (p *parser) exposePort(in *instr, w word, of Port) {
	pos := in.posAt(w.off)
	num, proto, hasProto := strings.Cut(w.text, "/")
	if strings.Contains(num, ":") {
		p.errorf(pos, "EXPOSE %s: ports cannot be mapped; name only the port of the instance", quoteShort(w.text)).hint("EXPOSE 8080/tcp")
		return
	}
	if num != "" && strings.Trim(num, "0123456789") != "" && !hasProto {
		p.errorf(pos, "EXPOSE needs a port, optionally with /tcp or /udp and public, not %s%s", quoteShort(w.text), DidYouMean(w.text, []string{"public", "sticky"}))
		return
	}
	n, ok := p.intInRange(pos, "a port", num, 1, 65535)
	if !ok {
		return
	}
	if !hasProto {
		proto = "tcp"
	}
	proto = strings.ToLower(proto)
	if proto != "tcp" && proto != "udp" {
		p.errorf(in.posAt(w.offsetAfter(len(num)+1)), "unknown protocol %s%s", quoteShort(proto), DidYouMean(proto, []string{"tcp", "udp"})).hint("tcp or udp")
		return
	}
	if of.Sticky && proto == "udp" {
		p.errorf(pos, "sticky applies only to TCP ports, not to %d/udp", n).hint("expose the UDP port in a line of its own")
		return
	}
	if slices.ContainsFunc(p.file.Expose, func(have Port) bool { return have.Port == n && have.Proto == proto }) {
		p.errorf(pos, "port %d/%s is exposed twice", n, proto)
		return
	}
	if n == sshPort && proto == "tcp" && p.image == nil {
		if of.Public {
			p.warnf(pos, "port 22 is the VM's own SSH server, and public opens its login to everybody; run your server on another port, such as 2222")
		} else {
			p.warnf(pos, "port 22 is the VM's own SSH server; run your server on another port, such as 2222")
		}
	}
	if len(p.file.Expose) == MaxExpose {
		p.errorf(pos, "more than %d ports", MaxExpose)
		return
	}
	p.file.Expose = append(p.file.Expose, Port{n, proto, of.Public, of.Sticky})
}
