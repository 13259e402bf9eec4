package bounded

import (
	"fmt"
	"io"
	"os"
)

// Read returns all of r, or an error as soon as r has more than most bytes. name is for that error.
func Read(name string, r io.Reader, most int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(most)+1))
	if len(b) > most {
		return nil, fmt.Errorf("%s is larger than %d KiB", name, most>>10)
	}
	return b, err
}

// ReadFile is os.ReadFile for a file of at most so many bytes.
func ReadFile(name string, most int) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Read(name, f, most)
}
