package ledger

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/crdt/stmt"
)

// pageBytes ends a page of receipts.
const pageBytes = 1 << 20

// chain is the state of one owner's receipts. It is apart from them, so that a lost receipt shows.
type chain struct {
	Last   uint64  `cbor:"last"` // 0: there is none yet
	LastID stmt.ID `cbor:"id"`
	Kept   uint64  `cbor:"kept"`
	Bytes  uint64  `cbor:"bytes"`
}

// storedReceipt is the ledger's Age and the receipt's From, each as uint64 BE, and then the raw receipt.
// A damaged receipt can thus be found and served, for its reader to notice.
type storedReceipt []byte

func (s storedReceipt) age() time.Duration { return time.Duration(binary.BigEndian.Uint64(s)) }
func (s storedReceipt) from() int64        { return int64(binary.BigEndian.Uint64(s[8:])) }
func (s storedReceipt) raw() []byte        { return s[16:] }

func numberKey(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func linesByOwner(all []ownerLine) map[stmt.Key][]receipt.Line {
	lines := map[stmt.Key][]receipt.Line{}
	for _, l := range all {
		lines[l.Owner] = append(lines[l.Owner], l.Line)
	}
	return lines
}

func (l *Ledger) nextReceipt(owner stmt.Key, c chain, from, to int64, lines []receipt.Line) receipt.Receipt {
	return receipt.Receipt{Network: l.cfg.Network, Owner: owner, Seq: c.Last + 1, Prev: c.LastID, From: from, To: to, Lines: lines}
}

// putReceipts signs the receipts that are due, and deletes old ones once an hour.
func (l *Ledger) putReceipts(tx *bolt.Tx) error {
	for _, p := range l.account.due {
		for owner, lines := range linesByOwner(p.lines) {
			if err := l.putReceipt(tx, owner, p, lines); err != nil {
				return err
			}
		}
	}
	if len(l.account.due) == 0 && len(l.account.Open) > 0 {
		return nil
	}
	return l.pruneReceipts(tx)
}

func (l *Ledger) putReceipt(tx *bolt.Tx, owner stmt.Key, p period, lines []receipt.Line) error {
	var c chain
	if err := getValue(tx.Bucket(chainsBucket), owner[:], &c); err != nil {
		return err
	}
	r, err := receipt.Sign(l.cfg.Key, l.nextReceipt(owner, c, p.from, p.to, lines))
	if err != nil {
		return err
	}
	b, err := tx.Bucket(receiptsBucket).CreateBucketIfNotExists(owner[:])
	if err != nil {
		return err
	}
	b.FillPercent = 1 // keys arrive in order
	stored := slices.Concat(numberKey(uint64(l.account.Age)), numberKey(uint64(r.From)), r.Raw)
	c = chain{Last: r.Seq, LastID: r.ID, Kept: max(c.Kept, 1), Bytes: c.Bytes + uint64(len(stored))}
	return errors.Join(b.Put(numberKey(r.Seq), stored), putValue(tx.Bucket(chainsBucket), owner[:], c))
}

func loadChains(tx *bolt.Tx) (map[stmt.Key]*chain, error) {
	chains, b := map[stmt.Key]*chain{}, tx.Bucket(chainsBucket)
	return chains, b.ForEach(func(owner, _ []byte) error {
		c := new(chain)
		chains[stmt.Key(owner)] = c
		return getValue(b, owner, c)
	})
}

// pruneReceipts deletes expired receipts. If the rest is too large, the largest chain gives way, so that no
// owner can push out the receipts of a smaller one. Only expiry deletes a chain's last receipt.
func (l *Ledger) pruneReceipts(tx *bolt.Tx) error {
	chains, err := loadChains(tx)
	if err != nil {
		return err
	}
	total := uint64(0)
	for owner, c := range chains {
		for c.Kept <= c.Last {
			if r := oldestReceipt(tx, owner, c); r != nil && l.account.Age-r.age() <= receipt.Retention {
				break
			}
			if err := deleteOldestReceipt(tx, owner, c); err != nil {
				return err
			}
		}
		total += c.Bytes
	}
	for total > l.maxStoredBytes {
		maps.DeleteFunc(chains, func(_ stmt.Key, c *chain) bool { return c.Kept >= c.Last })
		if len(chains) == 0 {
			break
		}
		owner := slices.MaxFunc(slices.Collect(maps.Keys(chains)), func(x, y stmt.Key) int { return cmp.Compare(chains[x].Bytes, chains[y].Bytes) })
		total -= uint64(len(oldestReceipt(tx, owner, chains[owner])))
		if err := deleteOldestReceipt(tx, owner, chains[owner]); err != nil {
			return err
		}
	}
	return nil
}

func oldestReceipt(tx *bolt.Tx, owner stmt.Key, c *chain) storedReceipt {
	return tx.Bucket(receiptsBucket).Bucket(owner[:]).Get(numberKey(c.Kept))
}

func deleteOldestReceipt(tx *bolt.Tx, owner stmt.Key, c *chain) error {
	key := numberKey(c.Kept)
	c.Bytes -= uint64(len(oldestReceipt(tx, owner, c)))
	if c.Kept++; c.Kept > c.Last {
		return errors.Join(tx.Bucket(receiptsBucket).DeleteBucket(owner[:]), tx.Bucket(chainsBucket).Delete(owner[:]))
	}
	return errors.Join(tx.Bucket(receiptsBucket).Bucket(owner[:]).Delete(key), putValue(tx.Bucket(chainsBucket), owner[:], c))
}

// Receipts implements api.Usage.
func (l *Ledger) Receipts(ctx context.Context, o api.UsageOptions) (page api.ReceiptPage, err error) {
	if o.Owner.IsZero() {
		return page, api.Problemf(api.ExitUsage, "the request names no owner").WithHint("add ?owner=KEY; /v1/usage/owners lists the owners")
	}
	err = l.view(ctx, func(tx *bolt.Tx) error {
		var c chain
		if err := getValue(tx.Bucket(chainsBucket), o.Owner[:], &c); err != nil {
			return err
		}
		if b := tx.Bucket(receiptsBucket).Bucket(o.Owner[:]); b != nil {
			if page = copyPage(b.Cursor(), o); page.Next != 0 {
				return nil
			}
		}
		a := l.account
		open := l.nextReceipt(o.Owner, c, a.From, max(a.From, clampTime(time.UnixMilli(a.Wall))), linesByOwner(a.Open)[o.Owner])
		open.Open, open.Kept = true, c.Kept
		signed, err := receipt.Sign(l.cfg.Key, open)
		page.Receipts = append(page.Receipts, signed.Raw)
		return err
	})
	return page, err
}

func copyPage(c *bolt.Cursor, o api.UsageOptions) (page api.ReceiptPage) {
	start := o.From
	if !o.Since.IsZero() {
		before := uint64(0)
		for k, v := c.First(); k != nil && storedReceipt(v).from() < o.Since.Unix(); k, v = c.Next() {
			before = binary.BigEndian.Uint64(k)
		}
		start = min(before, cmp.Or(o.From, before))
	}
	size := 0
	for k, v := c.Seek(numberKey(start)); k != nil; k, v = c.Next() {
		if size >= pageBytes {
			page.Next = binary.BigEndian.Uint64(k)
			break
		}
		page.Receipts, size = append(page.Receipts, slices.Clone(storedReceipt(v).raw())), size+len(v)
	}
	return page
}

// ReceiptOwners implements api.Usage.
func (l *Ledger) ReceiptOwners(ctx context.Context, _ api.UsageOptions) ([]api.ReceiptOwner, error) {
	out := []api.ReceiptOwner{}
	err := l.view(ctx, func(tx *bolt.Tx) error {
		chains, err := loadChains(tx)
		for _, line := range l.account.Open {
			chains[line.Owner] = nil
		}
		for _, owner := range slices.SortedFunc(maps.Keys(chains), stmt.Key.Compare) {
			out = append(out, api.ReceiptOwner{Owner: owner})
		}
		return err
	})
	return out, err
}
