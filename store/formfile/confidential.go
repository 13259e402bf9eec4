package formfile

import (
	"strings"

	"github.com/formthefog/formation/store/run"
)

func (p *parser) parseConfidential(in *instr) {
	switch text := in.argText(); {
	case text == "":
		p.file.Confidential = run.ConfidentialOn
	case strings.EqualFold(text, run.ConfidentialLocked):
		p.file.Confidential = run.ConfidentialLocked
	default:
		p.errorf(in.posAt(in.args), "CONFIDENTIAL cannot be %s", quoteShort(text)).hint("write CONFIDENTIAL alone, or CONFIDENTIAL locked")
	}
}

// checkConfidential refuses what a confidential guest cannot have.
func (p *parser) checkConfidential() {
	f := p.file
	if f.Confidential == "" {
		return
	}
	if len(f.GPUs) > 0 {
		p.errorf(p.seen["GPU"], "a CONFIDENTIAL guest cannot use a GPU, because its host could read the GPU's memory").hint("remove one of the two lines")
	}
	if len(f.Jobs) > 0 {
		p.errorf(p.seen["SCHEDULE"], "%v", run.ErrConfidentialJobs).hint("use a systemd timer or cron inside the guest")
	}
	if f.MemoryBytes < run.MinConfidentialMemory {
		p.errorf(p.seen["MEM"], "a CONFIDENTIAL guest needs at least 256M of memory").hint("MEM 256M")
	}
}
