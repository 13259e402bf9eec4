package ledger

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
)

// maxPoints limits one answer to about 15 MB.
const maxPoints = 50_000

// pointKey is a minute as uint64 BE, then the owner, the slot and the instance of a replica.
type pointKey string

const minuteSize = 8

func minuteKey(t time.Time) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(clampTime(t)/60))
}

func newPointKey(t time.Time, r replicaKey) pointKey {
	return pointKey(slices.Concat(minuteKey(t), r.owner[:], []byte{r.slot}, []byte(r.instance)))
}

func (k pointKey) split() (time.Time, replicaKey) {
	const slotAt = minuteSize + len(stmt.Key{})
	minute := time.Unix(60*int64(binary.BigEndian.Uint64([]byte(k))), 0).UTC()
	return minute, replicaKey{stmt.Key([]byte(k[minuteSize:slotAt])), string(k[slotAt+1:]), k[slotAt]}
}

// point is what a replica used in one minute, or in one step of an answer.
type point struct {
	Name     string         `cbor:"name,omitempty"`
	Source   receipt.Source `cbor:"src"`
	Measured time.Duration  `cbor:"during"`
	receipt.Amounts
}

func (p point) merge(later point) point {
	return point{cmp.Or(later.Name, p.Name), p.Source.Worse(later.Source), p.Measured + later.Measured, p.Plus(later.Amounts)}
}

func (a *account) addPoints(from time.Time, passed time.Duration, replicas map[replicaKey]*replicaNow) {
	for id, r := range replicas {
		key := newPointKey(from, id)
		a.points[key] = a.points[key].merge(point{r.Name, receipt.Source(r.Source), passed, r.added})
	}
}

// getPoint treats a damaged point as missing, which is no reason to give up the receipts.
func getPoint(b *bolt.Bucket, key []byte) (p point) {
	if getValue(b, key, &p) != nil {
		return point{}
	}
	return p
}

// putPoints adds points, and deletes those that are more than a day away from now, in either direction.
func putPoints(tx *bolt.Tx, points map[pointKey]point, now time.Time) error {
	b := tx.Bucket(historyBucket)
	b.FillPercent = 1 // keys arrive in order
	for _, key := range slices.Sorted(maps.Keys(points)) {
		if err := putValue(b, []byte(key), getPoint(b, []byte(key)).merge(points[key])); err != nil {
			return err
		}
	}
	var outdated []string
	c, oldest := b.Cursor(), string(minuteKey(now.Add(-api.LoadHistoryLength)))
	for k, _ := c.First(); k != nil && string(k) < oldest; k, _ = c.Next() {
		outdated = append(outdated, string(k))
	}
	for k, _ := c.Seek(minuteKey(now.Add(api.LoadHistoryLength))); k != nil; k, _ = c.Next() {
		outdated = append(outdated, string(k))
	}
	for _, k := range outdated {
		if err := b.Delete([]byte(k)); err != nil {
			return err
		}
	}
	return nil
}

// LoadHistory implements api.Usage.
func (l *Ledger) LoadHistory(ctx context.Context, o api.UsageOptions) ([]api.LoadSeries, error) {
	step := cmp.Or(o.Step, time.Minute)
	steps := map[pointKey]point{}
	err := l.view(ctx, func(tx *bolt.Tx) error {
		b := tx.Bucket(historyBucket)
		c := b.Cursor()
		for k, _ := c.Seek(minuteKey(o.Since)); k != nil; k, _ = c.Next() {
			minute, replica := pointKey(k).split()
			if !replica.isSelected(o) {
				continue
			}
			p := getPoint(b, k)
			if p == (point{}) {
				continue
			}
			key := newPointKey(minute.Truncate(step), replica)
			if steps[key] = steps[key].merge(p); len(steps) > maxPoints {
				return api.Problemf(api.ExitUsage, "this history has more than %d points", maxPoints).
					WithHint("choose a longer step, a shorter time or one instance")
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return makeSeries(steps), nil
}

func makeSeries(steps map[pointKey]point) []api.LoadSeries {
	out, index := []api.LoadSeries{}, map[replicaKey]int{}
	for _, key := range slices.Sorted(maps.Keys(steps)) {
		at, replica := key.split()
		if _, ok := index[replica]; !ok {
			index[replica] = len(out)
			out = append(out, api.LoadSeries{Owner: replica.owner, Instance: replica.instance, Slot: int(replica.slot)})
		}
		s, p := &out[index[replica]], steps[key]
		s.Name, s.Source = cmp.Or(p.Name, s.Name), string(receipt.Source(s.Source).Worse(p.Source))
		s.Points = append(s.Points, api.LoadPoint{Time: at, Seconds: p.Measured.Round(time.Millisecond).Seconds(), Load: averageLoad(p.Amounts, p.Measured)})
	}
	return out
}
