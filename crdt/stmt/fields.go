package stmt

import "fmt"

// Fields checks that b is a canonical map, and calls each for every entry in order, until each
// fails. key is UTF-8 and value is encoded; both point into b. Use Fields on hot paths, where
// [Unmarshal] is too slow.
func Fields(b []byte, each func(key, value []byte) error) error {
	major, pairs, at, err := checkHead(b, 0)
	if err != nil {
		return err
	}
	if major != majorMap {
		return fmt.Errorf("%w: not a map", ErrShape)
	}
	if at, err = walkMap(b, 0, at, pairs, 0, each); err != nil {
		return err
	}
	if at != len(b) {
		return fmt.Errorf("%w: %d bytes after the value", ErrEncoding, len(b)-at)
	}
	return nil
}

// Elements calls each for every encoded element of the canonical array b.
func Elements(b []byte, each func(value []byte) error) error {
	major, n, at, err := checkHead(b, 0)
	if err != nil {
		return err
	}
	if major != majorArray {
		return fmt.Errorf("%w: not an array", ErrShape)
	}
	for range n {
		end, err := checkValue(b, at, 1)
		if err != nil {
			return err
		}
		if err := each(b[at:end:end]); err != nil {
			return err
		}
		at = end
	}
	return nil
}

// Uint decodes an unsigned integer.
func Uint(b []byte) (uint64, error) {
	major, n, _, err := checkHead(b, 0)
	if err == nil && major != majorUint {
		err = fmt.Errorf("%w: not an unsigned integer", ErrShape)
	}
	return n, err
}

// Text decodes a text.
func Text(b []byte) (string, error) {
	s, err := stringOf(b, majorText)
	return string(s), err
}

// Bytes decodes a byte string. The result points into b.
func Bytes(b []byte) ([]byte, error) { return stringOf(b, majorBytes) }

// stringOf returns the content of the string that fills b.
func stringOf(b []byte, want byte) ([]byte, error) {
	major, n, at, err := checkHead(b, 0)
	switch {
	case err != nil:
		return nil, err
	case major != want:
		return nil, fmt.Errorf("%w: value of the wrong type", ErrShape)
	case n != uint64(len(b)-at):
		return nil, fmt.Errorf("%w: string cut short", ErrEncoding)
	}
	return b[at:len(b):len(b)], nil
}

// AppendUint appends an unsigned integer. Like all Append functions, it writes the canonical form.
func AppendUint(b []byte, n uint64) []byte { return appendHead(b, majorUint, n) }

// AppendBytes appends a byte string.
func AppendBytes(b, s []byte) []byte { return append(appendHead(b, majorBytes, uint64(len(s))), s...) }

// AppendText appends text, which must be valid UTF-8.
func AppendText(b []byte, s string) []byte {
	return append(appendHead(b, majorText, uint64(len(s))), s...)
}

// AppendArray starts an array. The caller must then append n elements.
func AppendArray(b []byte, n int) []byte { return appendHead(b, majorArray, uint64(n)) }

// AppendMap starts a map. The caller must then append n pairs, sorted by their encoded keys.
func AppendMap(b []byte, n int) []byte { return appendHead(b, majorMap, uint64(n)) }

// Contents counts the values inside the fields of a canonical map. A decoder allocates memory for each,
// however few bytes it has.
type Contents struct {
	Maps   int
	Others int // arrays, keys and all other values
}

// CountContents returns the Contents of the canonical map b. The map's own keys and values do not
// count, unless they are maps.
func CountContents(b []byte) (c Contents) {
	_, _, at, err := checkHead(b, 0)
	for nested := uint64(0); err == nil && at < len(b); {
		var major byte
		var arg uint64
		if major, arg, at, err = checkHead(b, at); major == majorMap {
			c.Maps++
		} else if nested > 0 {
			c.Others++
		}
		nested -= min(nested, 1)
		switch major {
		case majorBytes, majorText:
			at += int(min(arg, uint64(len(b))))
		case majorArray:
			nested += arg
		case majorMap:
			nested += 2 * arg
		}
	}
	return c
}
