package formfile

import (
	"path"

	"github.com/formthefog/formation/store/run"
)

func (p *parser) parseEphemeral(in *instr) {
	words, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if ok && len(words) == 0 {
		p.file.Ephemeral = run.WithEphemeral(p.file.Ephemeral, run.WholeDisk)
	}
	for _, w := range words {
		if !path.IsAbs(w.text) {
			p.errorf(in.posAt(w.off), "EPHEMERAL %s is not an absolute path", quoteShort(w.text)).hint("%s", instructions[in.name].usage)
			return
		}
		if p.file.Ephemeral = run.WithEphemeral(p.file.Ephemeral, w.text); len(p.file.Ephemeral) > run.MaxEphemeral {
			return // the check of the settings reports it
		}
	}
}
