package statesync

import (
	"bytes"
	"errors"
	"testing"
)

func FuzzLog(f *testing.F) {
	whole := []byte(logMagic)
	for _, raw := range seeds(f) {
		whole = appendFrame(whole, raw)
	}
	f.Add(whole)
	f.Add(whole[:len(whole)-3])
	f.Add([]byte(logMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		again := []byte(logMagic)
		good, cut, err := readFrames(bytes.NewReader(b), func(raw []byte) error {
			again = appendFrame(again, raw)
			return nil
		})
		if errors.Is(err, errForeignLog) || good == 0 && len(b) < len(logMagic) {
			return // refused whole, or not even a header
		}
		if err != nil || good > int64(len(b)) {
			t.Fatalf("good %d of %d, %v", good, len(b), err)
		}
		if good > 0 && !bytes.Equal(again, b[:good]) {
			t.Fatal("the records read do not re-encode to the input bytes")
		}
		if cut == nil && good != int64(len(b)) {
			t.Fatalf("only %d of %d bytes were read, but no cut was reported", good, len(b))
		}
	})
}

func FuzzGossip(f *testing.F) {
	msg, err := encodeGossip(seeds(f))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(msg)
	f.Fuzz(func(t *testing.T, b []byte) {
		raws, err := decodeGossip(b)
		if err != nil {
			return
		}
		if again, err := encodeGossip(raws); err != nil || (len(again) > len(b)) {
			t.Fatalf("the decoded message failed to re-encode, or grew: %v", err)
		}
	})
}
