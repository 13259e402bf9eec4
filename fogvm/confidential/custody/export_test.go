package custody

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
)

// CheckNames lists the conditions for the key.
func CheckNames() (names []string) {
	for _, k := range checks {
		names = append(names, k.name)
	}
	return names
}

// VerifyWithout is Verify as a mutant that lacks one check.
func (v Verifier) VerifyWithout(name string, r Request) error {
	c, err := v.readCandidate(r.Instance, r.Evidence, r.Roots)
	if err != nil {
		return err
	}
	return c.pass(checksWithout(name))
}

// RemoveCheck makes every holder that mutant until the test ends. The test must not be parallel.
func RemoveCheck(t *testing.T, name string) {
	all := checks
	checks = checksWithout(name)
	t.Cleanup(func() { checks = all })
}

func checksWithout(name string) []check {
	return slices.DeleteFunc(slices.Clone(checks), func(k check) bool { return k.name == name })
}

// AnswerWith makes an answer that is correct except for its key and sender.
func (o *Owner) AnswerWith(r Request, key instancekey.Key, from stmt.Key) (Answer, error) {
	return o.answer(r, key, from)
}

// SignMark signs a mark with any key.
func SignMark(m Mark, key instancekey.Key) ([]byte, error) { return m.sign(key) }
