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
		s, err := readFrames(bytes.NewReader(b), func(offset int64, raw []byte) error {
			frame := appendFrame(nil, raw)
			if countFlippedBits(b[offset:], frame) > 1 {
				t.Fatalf("the frame at byte %d is not in the input", offset)
			}
			again = append(again, frame...)
			return nil
		})
		if errors.Is(err, errForeignLog) || len(b) < len(logMagic) {
			return // refused whole, or not even a header
		}
		if err != nil || s.size != int64(len(b)) || s.end-s.skipped != int64(len(again)) {
			t.Fatalf("%+v of %d bytes, %v", s, len(b), err)
		}
		if isWhole := bytes.Equal(again, b); isWhole != (s.damage == nil) || !bytes.Equal(again[:s.good], b[:s.good]) {
			t.Fatalf("the log is whole: %v, but the scan found %+v", isWhole, s)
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
