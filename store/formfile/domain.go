package formfile

import (
	"strings"

	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/domain/typed"
)

func (p *parser) parseDomain(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system")})
	if !ok {
		return
	}
	var texts []string
	for _, w := range ws {
		texts = append(texts, w.text)
	}
	r, err := typed.ParseRule(strings.Join(texts, " "))
	switch pos := in.posAt(in.args); {
	case err != nil:
		p.errorf(pos, "DOMAIN: %v", err).hint("%s", instructions[in.name].usage)
	case domain.Index(p.file.Domains, r.Address()) >= 0:
		p.errorf(pos, "DOMAIN %s is given twice", r.Address())
	case len(p.file.Domains) == domain.MaxRules:
		p.errorf(pos, "more than %d domains", domain.MaxRules)
	default:
		p.file.Domains = append(p.file.Domains, r)
	}
}
