package formfile

import (
	"cmp"
	"encoding/json"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

// parseVolume parses one or more "/path [size]", or a Dockerfile's JSON list of paths.
func (p *parser) parseVolume(in *instr) {
	var list []string
	if text := in.argText(); strings.HasPrefix(text, "[") {
		if json.Unmarshal([]byte(text), &list) != nil || len(list) == 0 {
			p.errorf(in.posAt(in.args), "VOLUME: %s is not a JSON list of paths", quoteShort(text)).hint("%s", instructions[in.name].usage)
			return
		}
		for _, at := range list {
			p.addVolume(in, in.posAt(in.args), at)
		}
		return
	}
	ws, ok := p.splitWords(in.line, in.args, wordSyntax{vars: p.variablesIn("system"), keepUnset: true})
	if !ok {
		return
	}
	path := false // the previous word was a path
	for _, w := range ws {
		if p.hasMaxErrors() {
			return
		}
		if !path || w.text == "" || w.text[0] < '0' || w.text[0] > '9' {
			p.addVolume(in, in.posAt(w.off), w.text)
			path = true
			continue
		}
		path = false
		n, ok := p.sizeOf(in, w, "MGT", GiB, run.MinVolumeBytes, run.MaxVolumeBytes, "1G to 65535G")
		if !ok {
			return
		}
		if last := len(p.file.Volumes) - 1; last >= 0 {
			p.file.Volumes = slices.Clone(p.file.Volumes) // keep the old settings intact in case Check fails
			p.file.Volumes[last].Bytes = n
		}
	}
}

func (p *parser) addVolume(in *instr, pos Pos, at string) {
	if strings.Contains(at, ":") {
		p.errorf(pos, "VOLUME %s: a volume is a folder inside the VM and cannot map a folder of this computer", quoteShort(at)).
			hint("%s", instructions[in.name].usage)
		return
	}
	if !strings.HasPrefix(at, "/") {
		p.errorf(pos, "VOLUME %s is not an absolute path", quoteShort(at)).hint("%s", instructions[in.name].usage)
		return
	}
	p.file.Volumes = append(slices.Clip(p.file.Volumes), run.Volume{Path: path.Clean(at), Bytes: DefaultVolumeBytes})
}

// containerVolumes lists software whose image and Debian package use different data paths.
var containerVolumes = []struct{ software, image, debian string }{
	{"postgresql", "/var/lib/postgresql/data", "/var/lib/postgresql"},
	{"redis", "/data", "/var/lib/redis"},
	{"valkey", "/data", "/var/lib/valkey"},
	{"mosquitto", "/mosquitto/data", "/var/lib/mosquitto"},
}

// installsPackage reports whether an INSTALL names a package with this prefix.
func (p *parser) installsPackage(software string) bool {
	return slices.ContainsFunc(p.file.Steps, func(s Step) bool {
		return slices.ContainsFunc(s.Install, func(name string) bool { return strings.HasPrefix(name, software) })
	})
}

// mentionsPath reports whether a command or variable contains path. If so, the file probably
// configures the software to use that path.
func (p *parser) mentionsPath(path string) bool {
	in := func(text string) bool { return strings.Contains(text, path) }
	return slices.ContainsFunc(p.file.Entrypoint, in) || slices.ContainsFunc(p.file.Steps, func(s Step) bool {
		return slices.ContainsFunc(s.Run, in) || slices.ContainsFunc(s.Env, func(v EnvVar) bool { return in(v.Value) })
	})
}

// checkVolumes warns about the consequences of volumes.
func (p *parser) checkVolumes() {
	if len(p.file.Volumes) == 0 {
		return
	}
	pos := cmp.Or(p.seen["VOLUME"], p.file.FromPos)
	for _, c := range containerVolumes {
		hasVolume := slices.ContainsFunc(p.file.Volumes, func(v run.Volume) bool { return v.Path == c.image })
		if p.image != nil || !hasVolume || !p.installsPackage(c.software) || p.mentionsPath(c.image) {
			continue
		}
		p.warnf(pos, "the container image of %s keeps its data in %s, but the Debian package uses %s: write VOLUME %s, or the data is outside the volume",
			c.software, c.image, c.debian, c.debian)
	}
	if p.file.Replicas > 1 {
		p.warnf(pos, "each of the %d replicas has its own volumes, and nothing copies data between them; use REPLICAS 1 for a single database", p.file.Replicas)
	}
	if p.file.Replicate.Mode == run.ReplicateOff {
		p.warnf(pos, "with REPLICATE off, volumes exist only on the replica's node: while that node is down, the replica waits for it. Keep backups: run form backup")
	}
}
