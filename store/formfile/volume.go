package formfile

import (
	"cmp"
	"encoding/json"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

// parseVolume takes VOLUME /path [size], also several of them, and the JSON list of
// Dockerfiles.
func (p *parser) parseVolume(in *instr) {
	var list []string
	if text := in.rest(); strings.HasPrefix(text, "[") {
		if json.Unmarshal([]byte(text), &list) != nil || len(list) == 0 {
			p.errorf(in.pos(in.args), "VOLUME: %s is no JSON list of paths", show(text)).hint("%s", rules[in.name].usage)
			return
		}
		for _, at := range list {
			p.addVolume(in, in.pos(in.args), at)
		}
		return
	}
	ws, ok := p.words(in.line, in.args, reading{vars: p.lookup("system"), keep: true})
	if !ok {
		return
	}
	path := false // the word before is one
	for _, w := range ws {
		if p.full() {
			return
		}
		if !path || w.text == "" || w.text[0] < '0' || w.text[0] > '9' {
			p.addVolume(in, in.pos(w.off), w.text)
			path = true
			continue
		}
		path = false
		n, ok := p.sizeOf(in, w, "MGT", GiB, run.MinVolumeBytes, run.MaxVolumeBytes, "1G to 65535G")
		if !ok {
			return
		}
		if last := len(p.file.Volumes) - 1; last >= 0 {
			p.file.Volumes = slices.Clone(p.file.Volumes) // the file of before is kept until this one is checked
			p.file.Volumes[last].Bytes = n
		}
	}
}

func (p *parser) addVolume(in *instr, pos Pos, at string) {
	if strings.Contains(at, ":") {
		p.errorf(pos, "VOLUME %s: a volume is a folder of the machine, and none of this computer's", show(at)).hint("%s", rules[in.name].usage)
		return
	}
	if !strings.HasPrefix(at, "/") {
		p.errorf(pos, "VOLUME %s is no absolute path", show(at)).hint("%s", rules[in.name].usage)
		return
	}
	p.file.Volumes = append(slices.Clip(p.file.Volumes), run.Volume{Path: path.Clean(at), Bytes: DefaultVolumeBytes})
}

// containerVolumes are where well-known container images keep data that the Debian package
// of the same software has elsewhere.
var containerVolumes = []struct{ software, image, debian string }{
	{"postgresql", "/var/lib/postgresql/data", "/var/lib/postgresql"},
	{"redis", "/data", "/var/lib/redis"},
	{"valkey", "/data", "/var/lib/valkey"},
	{"mosquitto", "/mosquitto/data", "/var/lib/mosquitto"},
}

// installs says whether an INSTALL names a package that begins so.
func (p *parser) installs(software string) bool {
	return slices.ContainsFunc(p.file.Steps, func(s Step) bool {
		return slices.ContainsFunc(s.Install, func(name string) bool { return strings.HasPrefix(name, software) })
	})
}

// names says whether a command of the file or a variable has a path in it: then the
// software is told where its data are.
func (p *parser) names(path string) bool {
	in := func(text string) bool { return strings.Contains(text, path) }
	return slices.ContainsFunc(p.file.Entrypoint, in) || slices.ContainsFunc(p.file.Steps, func(s Step) bool {
		return slices.ContainsFunc(s.Run, in) || slices.ContainsFunc(s.Env, func(v EnvVar) bool { return in(v.Value) })
	})
}

// checkVolumes says what volumes mean beside the file's other settings.
func (p *parser) checkVolumes() {
	if len(p.file.Volumes) == 0 {
		return
	}
	pos := cmp.Or(p.seen["VOLUME"], p.file.FromPos)
	for _, c := range containerVolumes {
		if p.image != nil || !slices.ContainsFunc(p.file.Volumes, func(v run.Volume) bool { return v.Path == c.image }) || !p.installs(c.software) || p.names(c.image) {
			continue
		}
		p.warnf(pos, "the container image of %s has its data in %s, and the Debian package in %s: write VOLUME %s, or the next release begins without them", c.software, c.image, c.debian, c.debian)
	}
	if p.file.Replicas > 1 {
		p.warnf(pos, "each of the %d replicas has volumes of its own, and nothing copies between them; one database wants REPLICAS 1", p.file.Replicas)
	}
	p.warnf(pos, "volumes are on the replica's node alone: while that does not answer, the replica waits for it. Nothing makes backups by itself: form backup")
}
