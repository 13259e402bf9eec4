package checkpoints

import (
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestThePlanOfARestoreNamesWhatReturnsAndWhatStays(t *testing.T) {
	h := shiptest.NewHolder(t)
	p, err := PlanRestore(h.Ctx, h.Client, h.Now(), h.Now().Replicas, "saved", ScopeUsual)
	must(t, err)
	ctx, heard := clienttest.Listen(t)
	p.Describe(ctx)
	got := slices.Concat(heard.Texts(progress.TypeNote), heard.Texts(progress.TypeWarning))
	if want := []string{
		"the volumes of db get the content of checkpoint saved, without what was written since",
		"the disk of db stays as it is",
		"the present content becomes a new checkpoint, and db restarts",
		"checkpoint saved has only volumes, so the files of db outside them are not restored",
	}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
