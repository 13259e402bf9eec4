package main_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/store/run"
)

// These verbs of the model could lose or split what an app has written.

const addedVolume = "/added"

// indexFile is a second file on the disk of an app that has rows there.
const indexFile = "/index.db"

func (f *form) shipIndex() error {
	f.hasIndex = true
	return f.shipFiles()
}

func (f *form) tryToReplaceIndex() error { return requireRefusal(f.shipIndex(), indexFile) }

func (f *form) giveUpIndex() error {
	f.hasIndex = true
	return f.shipWithFlag("ephemeral", indexFile)
}

func (f *form) shipKeepingDisk() error {
	f.hasIndex = true
	if err := f.shipProgram("app", ship.Request{KeepDisk: true}); err != nil {
		return err
	}
	if slices.ContainsFunc(f.swarm.listGuests()[f.instance.ID], func(g fakeGuest) bool { return g.Guest.RefusesConflicts }) {
		return errors.New("the new guest would refuse the conflict")
	}
	return nil
}

func (f *form) shipOnNewDisk() error { return f.shipProgram("app", ship.Request{NewDisk: true}) }

func (f *form) shipWithoutWaiting() error {
	f.noWait = true
	return f.shipFiles()
}

func (f *form) shipWithFlag(flag, value string) error {
	var r ship.Request
	if err := r.Overrides.Add(flag, value); err != nil {
		return err
	}
	return f.shipProgram("app", r)
}

func (f *form) addVolume() error { return f.shipWithFlag("volume", addedVolume+":1G") }

// awaitGuests waits until the app has so many guests with rows, and so many without.
func (f *form) awaitGuests(withRows, empty int) error {
	if err := f.readInstance(); err != nil {
		return err
	}
	return retry(func() error {
		var rows []numbers
		for _, g := range f.swarm.listGuests()[f.instance.ID] {
			v, err := g.readVolume()
			if err != nil {
				return err
			}
			rows = append(rows, v.Rows)
		}
		if len(rows) != withRows+empty || len(slices.DeleteFunc(slices.Clone(rows), func(r numbers) bool { return r == 0 })) != withRows {
			return fmt.Errorf("the guests have the rows %v; want %d with rows and %d without", rows, withRows, empty)
		}
		return nil
	})
}

func (f *form) shipEphemeralFirst() error {
	f.ephemeral = []string{run.WholeDisk}
	if err := f.ship(); err != nil {
		return err
	}
	if err := f.awaitGuests(0, 2); err != nil {
		return err
	}
	if f.instance.HasCopies() {
		return errors.New("an ephemeral app has copies")
	}
	f.ephemeral = nil
	if err := requireRefusal(f.ship()); err != nil {
		return fmt.Errorf("a release that stores data, on two replicas: %w", err)
	}
	one := f.variable()
	one.Replicas = 1
	return f.shipAll(one)
}

func (f *form) shipEphemeralAndReturn() error {
	return f.returnFromEmptyDisk(f.shipWithFlag("ephemeral", run.WholeDisk))
}

func (f *form) shipNewDiskAndReturn() error {
	return f.returnFromEmptyDisk(f.shipOnNewDisk())
}

func (f *form) returnFromEmptyDisk(shipFailure error) error {
	if shipFailure != nil {
		return shipFailure
	}
	if err := f.awaitGuests(0, 1); err != nil {
		return err
	}
	return f.rollBack()
}

func (f *form) scaleOutAndIn() error {
	if err := lifecycle.ScaleWithSeparateData(f.ctx, f.client, f.instance, 2); err != nil {
		return err
	}
	if _, err := await.FinishChange(f.ctx, f.client, f.instance, await.Finish{Wait: true, All: true}); err != nil {
		return err
	}
	if err := f.awaitGuests(1, 1); err != nil {
		return err
	}
	return lifecycle.Scale(f.ctx, f.client, f.instance, 1)
}

func (f *form) shipWhileStopped() error {
	return f.whileStopped(func() error {
		err := f.shipFiles()
		f.swarm.awaitRest()
		if err == nil && len(f.swarm.listGuests()[f.instance.ID]) > 0 {
			return errors.New("a ship has started a stopped app")
		}
		return err
	})
}

// requireRefusal turns a refusal that has changed nothing, and that has these words, into success.
func requireRefusal(err error, words ...string) error {
	if err == nil {
		return errors.New("it was not refused")
	} else if slices.ContainsFunc(append(words, "nothing was changed"), func(w string) bool { return !strings.Contains(err.Error(), w) }) {
		return err
	}
	return nil
}

func (f *form) tryToSplit() error {
	two := ship.Settings{Replicas: 2}
	return cmp.Or(requireRefusal(lifecycle.Scale(f.ctx, f.client, f.instance, 2)), requireRefusal(f.updateSettings(two)),
		requireRefusal(f.shipProgram("app", ship.Request{Settings: two})))
}

func (f *form) tryToMove() error { return requireRefusal(f.move()) }
