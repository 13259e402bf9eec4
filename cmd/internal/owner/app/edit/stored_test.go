package edit_test

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// Version 0381f0be signed no record of a release. It wrote the secrets that the release replaced into this file.
const replacedSecrets = `[{"sum":%q,"box":%q}]`

func TestAReleaseWithoutARecordGetsItsFormerSecretsFromTheStoredFile(t *testing.T) {
	r := shiptest.NewReleases(t)
	ctx, id := t.Context(), r.First.ID
	au, err := r.Client.LoadAuthorFor(ctx, id)
	must(t, err)
	old := au.Secrets(id)[0]
	secrets, err := edit.SignSecrets(ctx, r.Client, au, id, false, shiptest.Password("wrong"))
	must(t, err)
	spec, err := au.Set(id, func(s *appspec.Spec) {
		s.Restart++
		must(t, s.SetFallback(&r.First, []appspec.FormerSecret{{Name: old.Name, Env: true, Sum: old.Sum[:]}}, time.Minute))
	})
	must(t, err)
	_, err = r.State.Submit(ctx, append(spec, secrets...)...)
	must(t, err)
	r.Claim(r.First, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})

	giveUp := func() error { return edit.SignNext(ctx, r.Client, r.Instance(), edit.Edit{Basis: edit.OnServing}) }
	if giveUp() == nil {
		t.Fatal("the release was given up, although nobody has the former password")
	}
	file := filepath.Join(r.Client.PackStore().Dir+"-replaced-secrets", id)
	encode := base64.StdEncoding.EncodeToString
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, fmt.Appendf(nil, replacedSecrets, encode(old.Sum[:]), encode(old.Box)), 0o600))
	must(t, giveUp())
	if got := r.PasswordOf(id); got != "old" {
		t.Errorf("the password is %q, want old", got)
	}
}
