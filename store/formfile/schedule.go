package formfile

import (
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/schedule"
	"github.com/formthefog/formation/store/run"
)

// parseSchedule parses
//
//	SCHEDULE [--name=NAME] [--zone=ZONE] [--timeout=DURATION] "CRON" command
func (p *parser) parseSchedule(in *instr) {
	words, off, ok := p.leadingOptions(in)
	if !ok {
		return
	}
	opts, ok := p.parseOptions(in, words, "name", "zone", "timeout")
	if !ok {
		return
	}
	usage := instructions[in.name].usage
	if off >= len(in.text) || !strings.ContainsRune(`"'@`, rune(in.text[off])) {
		p.errorf(in.posAt(off), "SCHEDULE needs a schedule in double quotes, and then a command").hint("%s", usage)
		return
	}
	cron, end, ok := p.scanWord(in.line, off, wordSyntax{})
	if !ok {
		return
	}
	job := run.Job{Name: opts["name"].text, Cron: strings.Join(strings.Fields(cron.text), " "), Zone: opts["zone"].text}
	if _, err := schedule.LoadZone(job.Zone); err != nil {
		p.errorf(in.posAt(opts["zone"].off), "SCHEDULE: %v", err).hint("--zone=Europe/Berlin")
		return
	}
	if _, err := schedule.Parse(job.Cron, job.Zone); err != nil {
		p.errorf(in.posAt(off), "SCHEDULE: %v", err).hint("%s", usage)
		return
	}
	if w, has := opts["timeout"]; has {
		d, ok := parseDuration(w.text)
		if !ok || d < time.Second || d > run.MaxJobTimeout*time.Second {
			p.errorf(in.posAt(w.off), "--timeout must be a duration from 1s to 168h, not %s", quoteShort(w.text)).hint("--timeout=30m")
			return
		}
		job.Timeout = int((d + time.Second - 1) / time.Second)
	}
	at := len(in.text) - len(strings.TrimLeft(in.text[end:], " \t"))
	if rest := strings.TrimSpace(in.text[at:]); rest == "" {
		p.errorf(in.posAt(off), "SCHEDULE needs a command after the schedule").hint("%s", usage)
		return
	} else if strings.HasPrefix(rest, "--") {
		p.errorf(in.posAt(at), "the options of SCHEDULE come before the schedule").hint("%s", usage)
		return
	}
	if job.Command, ok = p.parseCommand(in, at, false); !ok {
		return
	}
	if _, named := opts["name"]; !named {
		job.Name = run.NameJob(job.Command, func(name string) bool {
			return slices.ContainsFunc(p.file.Jobs, func(j run.Job) bool { return j.Name == name })
		})
	}
	jobs := append(slices.Clone(p.file.Jobs), job)
	if err := (run.Settings{Jobs: jobs}).Check(); err != nil {
		p.errorf(in.startPos(), "SCHEDULE: %v", err)
		return
	}
	p.file.Jobs = jobs
}
