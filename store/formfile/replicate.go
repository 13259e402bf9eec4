package formfile

import (
	"strings"

	"github.com/formthefog/formation/store/run"
)

func (p *parser) parseReplicate(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{})
	if !ok {
		return
	}
	var texts []string
	for _, w := range ws {
		texts = append(texts, w.text)
	}
	r, err := run.ParseReplication(strings.Join(texts, " "))
	if err != nil {
		p.errorf(in.posAt(ws[0].off), "REPLICATE: %v", err).hint("%s", instructions[in.name].usage)
		return
	}
	p.file.Replicate = r
}
