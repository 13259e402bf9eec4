package formfile

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

// Inherited is what a Formfile gets from the container image that its FROM names.
type Inherited struct {
	Env        []EnvVar // the scope is ignored
	Workdir    string
	Entrypoint []string // the image's ENTRYPOINT and CMD together
	Expose     []Port
	Health     *Health

	run.Settings // Image must be set
}

// assumeImage prepares for a file on an image that has not been read yet.
func (p *parser) assumeImage(from string) {
	if kind := KindOfFrom(from); kind == FromBase || kind == FromName && !IsOfficialImage(from) {
		return
	}
	p.imageUnread = KindOfFrom(from) != FromScratch
	p.inherit(&Inherited{Settings: run.Settings{Image: from}})
}

// inherit makes the image's settings the state before the first instruction. Ports and
// volumes are left to mergeInherited, so that the file may name them again.
func (p *parser) inherit(img *Inherited) {
	f := p.file
	p.image = img
	f.Settings, f.Entrypoint, f.Health = img.Settings, img.Entrypoint, img.Health
	f.Volumes = nil
	p.workdir = path.Join("/", img.Workdir)
	for _, v := range img.Env {
		f.Env = append(f.Env, EnvVar{Scope: "system", Key: v.Key, Value: v.Value})
	}
	p.sysEnv = slices.Clone(f.Env)
}

// needsImage says whether an instruction may use a variable of an image that is not read
// yet. Only ParseOn can judge such an instruction.
func (p *parser) needsImage(in *instr) bool {
	return p.imageUnread && strings.Contains(in.text, "$") &&
		slices.Contains([]string{"ENV", "LABEL", "COPY", "EXPOSE", "WORKDIR", "USER", "VOLUME", "RUN"}, in.name)
}

// mergeInherited adds the image's ports and volumes that the file does not name itself.
func (p *parser) mergeInherited() {
	f := p.file
	for _, port := range p.image.Expose {
		if !p.exposeNone && !slices.ContainsFunc(f.Expose, func(o Port) bool { return o.Port == port.Port && o.Proto == port.Proto }) {
			f.Expose = append(f.Expose, port)
		}
	}
	for _, v := range p.image.Volumes {
		if !slices.ContainsFunc(f.Volumes, func(o run.Volume) bool { return o.Path == v.Path }) {
			f.Volumes = append(f.Volumes, v)
		}
	}
	from := cmp.Or(f.FromPos, Pos{1, 1})
	if len(f.Expose) > MaxExpose {
		p.errorf(from, "more than %d ports, together with those of the image", MaxExpose).hint("EXPOSE none drops the image's ports")
	}
	if err := f.Settings.Check(); err != nil {
		p.errorf(from, "together with the image: %v", err)
	}
	// Messages about the inherited user point at FROM.
	f.UserPos = cmp.Or(f.UserPos, from)
	for i := range f.Steps {
		f.Steps[i].UserPos = cmp.Or(f.Steps[i].UserPos, from)
	}
}

// copiesContext says whether a file without COPY and NOCOPY gets the whole context. A
// Dockerfile or an image file has the application already, and so has an image of a
// registry unless the Formfile sets a WORKDIR of its own.
func (p *parser) copiesContext() bool {
	return p.image == nil || KindOfFrom(p.file.From) != FromPath && p.workdirPos != Pos{}
}
