package explain

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// The tests that use package plantest cannot be inside this package, because plantest imports it.

func VotersWithoutKeys(w world.World, s *appspec.Spec) string { return votersWithoutKeys(w, s).text }

func ShortageReason(w world.World, s *appspec.Spec, nobody string) (codes.Code, string) {
	why := shortageReason(w, s, nobody)
	return why.code, why.text
}
