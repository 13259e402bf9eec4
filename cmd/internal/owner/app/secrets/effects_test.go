package secrets_test

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestThePlanOfAChangeNamesALostValueAndARestart(t *testing.T) {
	h := shiptest.NewHolder(t)
	if _, err := secrets.Set(h.Ctx, h.Client, h.Now(), "TOKEN", []byte("tulip"), new(true)); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		change          secrets.Change
		loses, restarts bool
	}{
		{secrets.Change{Name: "TOKEN"}, true, true},
		{secrets.Change{Name: "TOKEN", Remove: true}, true, true},
		{secrets.Change{Name: "TOKEN", Remove: true, NoRestart: true}, true, false},
		{secrets.Change{Name: "OTHER"}, false, false},
		{secrets.Change{Name: "OTHER", Env: new(true)}, false, true},
	} {
		ctx, heard := clienttest.Listen(t)
		err := secrets.PlanChange(ctx, h.Client, h.Now(), test.change)
		got := strings.Join(heard.Texts(progress.TypeNote), "\n")
		if err != nil || strings.Contains(got, "cannot be brought back") != test.loses || strings.Contains(got, "restart in turn") != test.restarts {
			t.Errorf("%+v: got %q, %v", test.change, got, err)
		}
	}
}
