package series

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// ErrAbandoned, as the cause that ends the context of Write, means that no later call will continue its work.
var ErrAbandoned = errors.New("the backup is no longer wanted")

// draft records what an unfinished backup has stored, so that the node's next attempt need not send it again.
// It promises nothing about the disks: that attempt reads these pages anew, and keeps the blocks whose hash is the same.
//
// No index names these objects. Only the mark protects them from Sweep, so a draft counts only while its mark is there.
type draft struct {
	Mark    string
	Objects map[string]object // some may not have arrived
	Packs   []packEntry
	Pages   [diskCount]map[int64]draftPage
}

type draftPage struct {
	Page     page
	DiskSize int64
}

// draftInterval is how many bytes a writer stores for each byte of a draft that it saves.
const draftInterval = 100

// loadDraft lets the writer use the objects of an earlier attempt. It must have set its own mark.
func (w *writer) loadDraft(ctx context.Context) error {
	if w.DraftFile == "" {
		return nil
	}
	raw, err := os.ReadFile(w.DraftFile)
	var old draft
	if err != nil || indexDecoder.Unmarshal(raw, &old) != nil || !begunName.MatchString(old.Mark) || time.Since(timeOf(old.Mark)) > maxWriteTime {
		return nil // without it, the backup only takes longer
	}
	marks, err := w.listObjects(ctx, begunFolder, begunName)
	if _, isMarked := marks[old.Mark]; err != nil || !isMarked {
		return err
	}
	sizes, err := w.listObjects(ctx, dataFolder, dataName)
	if err != nil {
		return err
	}
	maps.DeleteFunc(old.Objects, func(name string, o object) bool { return sizes[name] != o.Size })
	maps.Copy(w.objects, old.Objects)
	maps.Copy(w.draft.Objects, old.Objects)
	for n, pages := range old.Pages {
		maps.Copy(w.draft.Pages[n], pages)
	}
	w.draft.Packs = old.Packs
	return nil
}

// saveDraft writes the draft, if enough has been stored since the last time, or with now if anything has.
func (w *writer) saveDraft(now bool) error {
	if w.DraftFile == "" || w.unsavedBytes == 0 || !now && w.unsavedBytes < draftInterval*w.draftBytes {
		return nil
	}
	raw, err := cbor.Marshal(w.draft)
	if err == nil {
		err = replaceFile(w.DraftFile, raw)
	}
	if err != nil {
		return fmt.Errorf("record the progress of the backup: %w", err)
	}
	w.unsavedBytes, w.draftBytes = 0, len(raw)
	return nil
}

// replaceFile does not sync: every reader checks what it finds.
func replaceFile(name string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(name), "*.tmp")
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// RemoveDraft deletes a Series.DraftFile, if there is one.
func RemoveDraft(name string) error { return removeFile(name) }

func removeFile(name string) error {
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
