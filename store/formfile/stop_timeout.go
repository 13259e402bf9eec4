package formfile

import (
	"time"

	"github.com/formthefog/formation/store/run"
)

func (p *parser) parseStopTimeout(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	d, ok := parseDuration(w.text)
	if !ok || d < time.Second || d > run.MaxStopTimeout*time.Second {
		p.errorf(in.posAt(w.off), "STOPTIMEOUT must be a duration from 1s to 1h, not %s", quoteShort(w.text)).hint("%s", instructions[in.name].usage)
		return
	}
	p.file.StopTimeout = int((d + time.Second - 1) / time.Second)
}

// checkStopTimeout refuses a time that would break the promise of the partition contract.
func (p *parser) checkStopTimeout() {
	if f := p.file; f.Partition != DefaultPartition && f.StopTimeout > run.MaxVotedStopTimeout {
		p.errorf(p.seen["STOPTIMEOUT"], "STOPTIMEOUT may be at most %ds under PARTITION %s, which promises when a replica has stopped", run.MaxVotedStopTimeout, f.Partition).
			hint("shorten it, or use PARTITION keep")
	}
}
