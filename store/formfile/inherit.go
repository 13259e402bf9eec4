package formfile

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

// Inherited contains the settings that a Formfile inherits from the container image in its FROM.
type Inherited struct {
	Env        []EnvVar // the scope is ignored
	Workdir    string
	Entrypoint []string // the image's ENTRYPOINT and CMD together
	Expose     []Port
	Health     *Health

	run.Settings // Image must be set
}

// assumeImage inherits from an empty placeholder if from names an image that has not been read yet.
func (p *parser) assumeImage(from string) {
	if kind := KindOfFrom(from); kind == FromBase || kind == FromName && !IsOfficialImage(from) {
		return
	}
	p.imageUnread = KindOfFrom(from) != FromScratch
	p.inheritImage(&Inherited{Image: from})
}

// inheritImage makes the image's settings the state before the first instruction. mergeInherited
// adds ports and volumes later, so that the file may name them again.
func (p *parser) inheritImage(img *Inherited) {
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

// needsImage reports whether an instruction may use a variable of an image that has not been read
// yet. Only ParseOn can check such an instruction.
func (p *parser) needsImage(in *instr) bool {
	return p.imageUnread && strings.Contains(in.text, "$") && instructions[in.name].flags&usesVariables != 0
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

// copiesContext reports whether a file without COPY and NOCOPY copies the whole context. A
// Dockerfile or an image file already contains the application. So does a registry image, unless
// the Formfile sets its own WORKDIR.
func (p *parser) copiesContext() bool {
	return p.image == nil || KindOfFrom(p.file.From) != FromPath && p.workdirPos != Pos{}
}
