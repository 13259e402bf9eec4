package compose

import (
	"fmt"
	"path"

	"github.com/formthefog/formation/store/run"
)

// translateEphemeral reads true, false, one path or a list of paths.
func (t *translator) translateEphemeral(s *Service, value any) {
	list, isList := value.([]any)
	switch text := fmt.Sprint(value); {
	case isList:
	case value == nil || text == "false":
	case text == "true":
		list = []any{run.WholeDisk}
	default:
		list = []any{value}
	}
	for _, item := range list {
		name := fmt.Sprint(item)
		if !path.IsAbs(name) {
			t.addFinding(Refusal, s.key(extension, "ephemeral"), "%.80q is not an absolute path; use true, or paths such as [/app/cache]", name)
			return
		}
		s.settings.Ephemeral = run.WithEphemeral(s.settings.Ephemeral, name)
		if err := (run.Settings{Ephemeral: s.settings.Ephemeral}).Check(); err != nil {
			t.addFinding(Refusal, s.key(extension, "ephemeral"), "%v", err)
			return
		}
	}
}

// IsEphemeral reports whether the file gives up all that the service writes outside its volumes.
func (s *Service) IsEphemeral() bool { return s.settings.IsEphemeral() }
