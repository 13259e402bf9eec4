package formfile

import (
	"maps"
	"slices"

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
