package build

import (
	"errors"

	"github.com/formthefog/formation/store/formfile"
)

// CheckContext returns the problems that Build would find in the context, each with its position:
// sources that are missing, ignored or outside. It needs no base and reads no file content, so it
// skips the checks that depend on those.
func CheckContext(dir, formfileRel string, file *formfile.File) (bad []*ContextError, err error) {
	c, err := openContext(dir, formfileRel)
	if ce := (*ContextError)(nil); errors.As(err, &ce) {
		return []*ContextError{ce}, nil
	} else if err != nil {
		return nil, err
	}
	c.skipContent = true
	for _, s := range file.Steps {
		if s.Copy != nil {
			_, wrong := c.resolveStep(file.Source, s)
			bad = append(bad, wrong...)
		}
	}
	return bad, c.close()
}

func (c *buildContext) resolveStep(source string, s formfile.Step) (*copySet, []*ContextError) {
	set, wrong := c.resolveCopy(s.Copy)
	var bad []*ContextError
	for _, e := range wrong {
		bad = append(bad, &ContextError{source, s.Words[e.word], e.Error()})
	}
	return set, bad
}

// joinErrors returns a single error unwrapped.
func joinErrors(errs []error) error {
	if len(errs) == 1 {
		return errs[0]
	}
	return errors.Join(errs...)
}
