package client_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

func TestConcurrentShipsShareTheStoreAndTheConnection(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	n.StatusWord.Store(api.StatusSuccess)
	c := n.Dial()
	pack := clienttest.PutPack(t, c, "one")
	var all sync.WaitGroup
	for k := range 6 {
		all.Go(func() {
			ctx, heard := clienttest.Listen(t)
			done, err := ship.Run(ctx, c, ship.Request{Pack: pack, Name: fmt.Sprint("app", k)})
			if notes := strings.Join(heard.Texts(progress.TypeNote), "\n"); err != nil || strings.Count(notes, "shipped: ") != 1 || !strings.Contains(notes, done.ID) {
				t.Errorf("%s: %v: %s", done.ID, err, notes)
			}
		})
	}
	all.Wait()
	if got := len(n.Instances()); got != 6 || c.PackStore().IsOpen() {
		t.Errorf("%d instances; the store is open: %v", got, c.PackStore().IsOpen())
	}
}
