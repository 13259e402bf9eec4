package formfile

import (
	"regexp"
	"slices"
	"strings"
)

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
