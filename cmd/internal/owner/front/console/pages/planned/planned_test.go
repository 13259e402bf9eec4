package planned

import (
	"context"
	"reflect"
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestAPlanHasItsCommandsApartAndPassesStepsOn(t *testing.T) {
	ctx, heard := clienttest.Listen(t)
	got, err := Collect(ctx, func(ctx context.Context) error {
		progress.Start(ctx, client.KindWait, "looking").Done()
		progress.Note(ctx, client.KindDisk, "to undo it: {form start %s}", "web")
		progress.Warn(ctx, client.KindDisk, "the disk is lost\nhint: to keep it: {form stop %s}", "web")
		return nil
	})
	want := Plan{
		Notes:    []Line{{advice.Shown{Text: "to undo it", Command: "form start web"}, []advice.Shown{}}},
		Warnings: []Line{{advice.Shown{Text: "the disk is lost"}, []advice.Shown{{Text: "to keep it", Command: "form stop web"}}}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
	if !slices.Equal(heard.Texts(progress.TypeStart), []string{"looking"}) || len(heard.Texts(progress.TypeNote)) > 0 {
		t.Error("the page should hear the step, and not the note")
	}
}
