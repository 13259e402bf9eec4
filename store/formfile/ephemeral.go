package formfile

import (
	"path"
	"strings"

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
		if path.Clean(w.text) == run.WholeDisk && strings.Fields(in.text[w.off:])[0] != run.WholeDisk { // such as /$EMPTY
			p.errorf(in.posAt(w.off), "this path of EPHEMERAL would give up the whole disk").hint("to do that, write EPHEMERAL alone")
			return
		}
		if p.file.Ephemeral = run.WithEphemeral(p.file.Ephemeral, w.text); len(p.file.Ephemeral) > run.MaxEphemeral {
			return // the check of the settings reports it
		}
	}
}
