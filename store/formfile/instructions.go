package formfile

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
	"github.com/formthefog/formation/store/run"
)

// A new instruction starts with a row in the table below. If the guest needs its value, the parser
// stores it in a new field of run.Settings (store/run). CONTRIBUTING.md has the whole recipe.

// instruction is a row of the instructions table.
type instruction struct {
	parse func(*parser, *instr)
	flags int
	usage string // a valid example, shown in hints
}

// Flags of an instruction.
const (
	once             = 0
	repeatable       = 1 << 0
	usesVariables    = 1 << 1 // its parser expands $NAME
	optionalArgument = 1 << 2 // its parser also gets a line without arguments
)

// instructions is the table of all instructions, by canonical name. init fills it, because parsers
// read it and a literal would be an initialisation cycle.
var instructions map[string]instruction

func init() {
	instructions = map[string]instruction{
		"NAME":         {(*parser).parseName, once, "NAME my-app"},
		"DESCRIPTION":  {(*parser).parseDescription, once, "DESCRIPTION some text"},
		"FROM":         {(*parser).parseFrom, once, "FROM debian:12"},
		"VCPU":         {(*parser).parseVCPU, once, "VCPU 2"},
		"MEM":          {(*parser).parseMem, once, "MEM 512M"},
		"DISK":         {(*parser).parseDisk, once, "DISK 5G"},
		"VOLUME":       {(*parser).parseVolume, repeatable | usesVariables, "VOLUME /var/lib/postgresql 10G"},
		"EPHEMERAL":    {(*parser).parseEphemeral, repeatable | usesVariables | optionalArgument, "EPHEMERAL /app/cache"},
		"GPU":          {(*parser).parseGPU, repeatable, "GPU H100:1"},
		"USER":         {(*parser).parseUser, repeatable | usesVariables, `USER username:alice sudo:true ssh_authorized_keys:"ssh-ed25519 AAAA…"`},
		"COPY":         {(*parser).parseCopy, repeatable | usesVariables, "COPY ./src /app/"},
		"NOCOPY":       {(*parser).parseNoCopy, once | optionalArgument, "NOCOPY"},
		"INSTALL":      {(*parser).parseInstall, repeatable, "INSTALL python3"},
		"ENV":          {(*parser).parseEnv, repeatable | usesVariables, "ENV KEY=value"},
		"RUN":          {(*parser).parseRun, repeatable | usesVariables, "RUN make install"},
		"WORKDIR":      {(*parser).parseWorkdir, repeatable | usesVariables, "WORKDIR /app"},
		"EXPOSE":       {(*parser).parseExpose, repeatable | usesVariables, "EXPOSE 8080/tcp"},
		"DOMAIN":       {(*parser).parseDomain, repeatable | usesVariables, "DOMAIN shop.example.org"},
		"EGRESS":       {(*parser).parseFence, once, "EGRESS pypi.org *.github.com 203.0.113.0/24"},
		"ISOLATED":     {(*parser).parseIsolated, once | optionalArgument, "ISOLATED"},
		"LIFETIME":     {(*parser).parseFence, once, "LIFETIME 90m"},
		"SLEEP":        {(*parser).parseSleep, once, "SLEEP 10m"},
		"HEALTHCHECK":  {(*parser).parseHealth, once, "HEALTHCHECK --interval=10s HTTP 8080/healthz"},
		"RESTART":      {(*parser).parseRestart, once, "RESTART on-failure"},
		"STOPSIGNAL":   {(*parser).parseStopSignal, once, "STOPSIGNAL SIGINT"},
		"STOPTIMEOUT":  {(*parser).parseStopTimeout, once, "STOPTIMEOUT 5m"},
		"INIT":         {(*parser).parseInit, once, "INIT agent"},
		"REPLICAS":     {(*parser).parseReplicas, once, "REPLICAS 2"},
		"REPLICATE":    {(*parser).parseReplicate, once, "REPLICATE sync copies=3"},
		"SCHEDULE":     {(*parser).parseSchedule, repeatable, `SCHEDULE --zone=Europe/Berlin "30 2 * * *" ./clean-up`},
		"PARTITION":    {(*parser).parsePartition, once, "PARTITION keep"},
		"CONFIDENTIAL": {(*parser).parseConfidential, once | optionalArgument, "CONFIDENTIAL locked"},
		"LABEL":        {(*parser).parseLabel, repeatable | usesVariables, "LABEL version=1.2"},
		"ENTRYPOINT":   {(*parser).parseEntrypoint, once, `ENTRYPOINT ["python3", "/app/hello.py"]`},
	}
}

// aliases are other spellings of the same instruction.
var aliases = map[string]string{
	"CPU": "VCPU", "CORES": "VCPU",
	"MEMORY": "MEM", "MBS": "MEM",
	"STORAGE": "DISK",
}

// dockerOnlyHints maps Dockerfile instructions that a Formfile lacks to their replacement.
var dockerOnlyHints = map[string]string{
	"ADD":        "use COPY; download with RUN",
	"CMD":        "use ENTRYPOINT",
	"ARG":        "use ENV, or keep build arguments in a Dockerfile and write FROM ./Dockerfile",
	"MAINTAINER": "the pack's signature identifies its author",
	"SHELL":      "RUN uses /bin/sh; start another shell in the command",
	"ONBUILD":    "a base has no triggers",
}

// instructionNames is sorted, so that a tie in edit distance does not depend on map order.
func instructionNames() []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(instructions)), maps.Keys(aliases))
	slices.Sort(names)
	return names
}

func (p *parser) parseStopSignal(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	n, err := run.Signal(w.text)
	if err != nil {
		p.errorf(in.posAt(w.off), "STOPSIGNAL: %v", err).hint("STOPSIGNAL SIGINT")
		return
	}
	if p.file.StopSignal = run.SignalName(n); p.file.StopSignal == "SIGTERM" {
		p.file.StopSignal = "" // the default, so the pack's CID is the same as without the instruction
	}
}

func (p *parser) parseRestart(in *instr) {
	if s, ok := p.chooseOne(in, "always", "on-failure", "never"); ok {
		p.file.Restart = s
	}
}

func (p *parser) parseInit(in *instr) {
	if s, ok := p.chooseOne(in, DefaultInit, Systemd); ok {
		p.file.Init, p.file.InitWritten = s, true
	}
}

func (p *parser) parsePartition(in *instr) {
	if s, ok := p.chooseOne(in, "keep", "stop-minority", "fence"); ok {
		p.file.Partition = s
	}
}

func (p *parser) parseVCPU(in *instr) {
	if w, ok := p.singleWord(in); ok {
		if n, ok := p.intInRange(in.posAt(w.off), in.name, w.text, MinVCPU, MaxVCPU); ok {
			p.file.VCPU = n
		}
	}
}

func (p *parser) parseReplicas(in *instr) {
	if w, ok := p.singleWord(in); ok {
		if n, ok := p.intInRange(in.posAt(w.off), in.name, w.text, 1, MaxReplicas); ok {
			p.file.Replicas = n
		}
	}
}

func (p *parser) parseMem(in *instr) {
	if n, ok := p.sizeArg(in, "KMG", MiB, MinMemoryBytes, MaxMemoryBytes, "128M to 256000M"); ok {
		p.file.MemoryBytes = n
	}
}

func (p *parser) parseDisk(in *instr) {
	if n, ok := p.sizeArg(in, "MGT", GiB, MinDiskBytes, MaxDiskBytes, "1G to 65535G"); ok {
		p.file.DiskBytes = n
	}
}

func (p *parser) parseNoCopy(in *instr) {
	if in.argText() != "" {
		p.errorf(in.posAt(in.args), "NOCOPY takes no argument").hint("keep files out with .formignore")
		return
	}
	p.file.NoCopy = true
}

var dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

func (p *parser) parseName(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	if !dnsLabel.MatchString(w.text) {
		n := p.errorf(in.posAt(w.off), "NAME %s is not a DNS label: 1–63 characters of a–z, 0–9 and -, no - at either end", quoteShort(w.text))
		if s := NearestName(w.text); s != "" {
			n.hint("NAME %s", s)
		}
		return
	}
	p.file.Name = w.text
}

// NearestName returns the valid NAME that is closest to s, or "" if there is none.
func NearestName(s string) string {
	s = strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			return r
		case r >= 'A' && r <= 'Z':
			return r + 'a' - 'A'
		case strings.ContainsRune("-_. /", r):
			return '-'
		}
		return -1
	}, s)
	s = strings.Trim(s[:min(len(s), 63)], "-")
	if !dnsLabel.MatchString(s) {
		return ""
	}
	return s
}

func (p *parser) parseDescription(in *instr) {
	text := in.argText()
	if len(text) > MaxValueBytes {
		p.errorf(in.posAt(in.args), "DESCRIPTION is longer than %d bytes", MaxValueBytes)
		return
	}
	if len(text) > 1 && text[0] == '"' && text[len(text)-1] == '"' {
		text = text[1 : len(text)-1]
	}
	p.file.Description = text
}

var gpuText = regexp.MustCompile(`^([^:]+)(?::(.*))?$`)

func (p *parser) parseGPU(in *instr) {
	w, ok := p.singleWord(in)
	if !ok {
		return
	}
	m := gpuText.FindStringSubmatch(w.text)
	if m == nil {
		p.errorf(in.posAt(w.off), "GPU %s is not MODEL or MODEL:COUNT", quoteShort(w.text)).hint("GPU H100:1")
		return
	}
	g := GPU{Model: strings.ToUpper(m[1]), Count: 1}
	if !slices.Contains(GPUModels, g.Model) {
		p.errorf(in.posAt(w.off), "unknown GPU model %s%s", quoteShort(m[1]), DidYouMean(m[1], GPUModels)).
			hint("one of %s", strings.Join(GPUModels, ", "))
		return
	}
	if strings.Contains(w.text, ":") {
		if g.Count, ok = p.intInRange(in.posAt(w.offsetAfter(len(m[1])+1)), "the number of GPUs", m[2], 1, MaxGPUCount); !ok {
			return
		}
	}
	for _, have := range p.file.GPUs {
		if have.Model == g.Model {
			p.errorf(in.posAt(w.off), "GPU %s is given twice", g.Model).hint("GPU %s:%d", g.Model, min(MaxGPUCount, have.Count+g.Count))
			return
		}
	}
	p.warnf(in.posAt(w.off), "no node offers a GPU in this version, so an instance of this pack cannot start; remove the GPU line")
	p.file.GPUs = append(p.file.GPUs, g)
}

func (p *parser) parseDomain(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system")})
	if !ok {
		return
	}
	r, err := typed.ParseRule(joinWords(ws))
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

func (p *parser) parseFence(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{})
	if !ok {
		return
	}
	if err := p.file.Fence.Set(strings.ToLower(in.name), joinWords(ws)); err != nil {
		p.errorf(in.posAt(in.args), "%s: %v", in.name, err).hint("%s", instructions[in.name].usage)
	}
}

func (p *parser) parseSleep(in *instr) {
	if ws, ok := p.splitWords(in.line, in.args, wordSyntax{}); ok {
		if err := p.file.Sleep.Set(joinWords(ws)); err != nil {
			p.errorf(in.posAt(in.args), "SLEEP: %v", err)
		}
	}
}

func (p *parser) parseIsolated(in *instr) {
	p.file.Fence.Isolated = true
	if in.argText() != "" {
		p.errorf(in.posAt(in.args), "ISOLATED takes no argument").hint("to end the isolation, delete the line, and ship with --isolated=false")
	}
}

func (p *parser) parseReplicate(in *instr) {
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{})
	if !ok {
		return
	}
	r, err := run.ParseReplication(joinWords(ws))
	if err != nil {
		p.errorf(in.posAt(ws[0].off), "REPLICATE: %v", err).hint("%s", instructions[in.name].usage)
		return
	}
	p.file.Replicate = r
}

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
		p.errorf(p.seen["STOPTIMEOUT"], "STOPTIMEOUT may be at most %ds under PARTITION %s, which promises when a replica has stopped",
			run.MaxVotedStopTimeout, f.Partition).
			hint("shorten it, or use PARTITION keep")
	}
}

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

func (p *parser) checkSleep() {
	if f := p.file; f.Sleep != 0 && (f.Confidential != "" || f.Partition == "fence") {
		p.errorf(p.seen["SLEEP"], "a guest cannot SLEEP if it is CONFIDENTIAL or has PARTITION fence").hint("remove one of the two lines")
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
