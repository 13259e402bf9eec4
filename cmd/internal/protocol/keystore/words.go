package keystore

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha512"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/tyler-smith/go-bip39"
	"golang.org/x/text/unicode/norm"
)

// DerivationPath is the derivation path of the owner's key: BIP-44's purpose, a coin type that spells "FORM"
// in ASCII, and account 0, all hardened. Changing it would lose every key kept as words.
const DerivationPath = "m/44'/1179603533'/0'"

var derivationPath = []uint32{44, 1179603533, 0}

// ErrWords means that a list of recovery words is not valid.
var ErrWords = errors.New("not 12 or 24 valid BIP-39 words")

// NewMnemonic returns 12 (128 bits) or 24 (256 bits) random words, separated by single spaces.
func NewMnemonic(n int) (string, error) {
	if n != 12 && n != 24 {
		return "", fmt.Errorf("%w: %d asked for", ErrWords, n)
	}
	entropy, err := bip39.NewEntropy(n / 3 * 32)
	if err != nil {
		return "", fmt.Errorf("random words: %w", err)
	}
	words, err := bip39.NewMnemonic(entropy)
	if err != nil {
		return "", fmt.Errorf("random words: %w", err)
	}
	return words, nil
}

// FromMnemonic derives the key from words, in any case and spacing and optionally numbered, and a
// passphrase, which is usually empty. Every passphrase is valid and gives a different key. The
// passphrase is normalized: ü as one code point and as u with a combining mark give the same key.
func FromMnemonic(words, passphrase string) (ed25519.PrivateKey, error) {
	return fromMnemonic(words, passphrase, normalizedSeed)
}

// normalizedSeed returns the BIP-39 seed. BIP-39 requires NFKD, which the library does not apply.
func normalizedSeed(words, passphrase string) []byte {
	return bip39.NewSeed(norm.NFKD.String(words), norm.NFKD.String(passphrase))
}

func fromMnemonic(words, passphrase string, seedOf func(words, passphrase string) []byte) (ed25519.PrivateKey, error) {
	list, err := splitWords(words)
	if err != nil {
		return nil, err
	}
	if len(list) != 12 && len(list) != 24 {
		return nil, fmt.Errorf("%w: %d given", ErrWords, len(list))
	}
	var misspelt []string // positions, because even a misspelt word reveals the right one
	for i, w := range list {
		if _, ok := bip39.GetWordIndex(w); !ok {
			misspelt = append(misspelt, "word "+strconv.Itoa(i+1))
		}
	}
	if len(misspelt) > 0 {
		return nil, fmt.Errorf("%w: check the spelling of %s", ErrWords, strings.Join(misspelt, ", "))
	}
	words = strings.Join(list, " ")
	if _, err := bip39.MnemonicToByteArray(words); err != nil {
		// The library's error may quote a word, which is a secret.
		return nil, fmt.Errorf("%w: each is a valid word, but one is wrong or in the wrong place", ErrWords)
	}
	return deriveKey(seedOf(words, passphrase), derivationPath), nil
}

// splitWords returns the words of text in lower case. If text starts with a number, each word must
// follow its number ("7", "7." or "7)"), and the numbers give the order.
func splitWords(text string) ([]string, error) {
	fields := strings.Fields(strings.ToLower(text))
	number := func(field string) (int, error) { return strconv.Atoi(strings.TrimRight(field, ".):")) }
	if len(fields) < 2 {
		return fields, nil
	}
	if _, err := number(fields[0]); err != nil {
		return fields, nil
	}
	byNumber := map[int]string{}
	for i := 0; i+1 < len(fields); i += 2 {
		if n, err := number(fields[i]); err == nil {
			byNumber[n] = fields[i+1]
		}
	}
	list := make([]string, (len(fields)+1)/2)
	for i := range list {
		list[i] = byNumber[i+1]
		if _, err := number(list[i]); err == nil || list[i] == "" {
			return nil, fmt.Errorf("%w: the numbered list has no word %d", ErrWords, i+1)
		}
	}
	return list, nil
}

// Import derives the key from words, as FromMnemonic does, or from the 64 hexadecimal digits of a
// raw Ed25519 seed. A raw seed must not have a passphrase.
func Import(text, passphrase string) (ed25519.PrivateKey, error) {
	return importKey(text, passphrase, normalizedSeed)
}

// ImportUnnormalized is Import without normalizing the passphrase, which violates BIP-39. It restores keys
// that were derived that way. Its key differs from Import's only if [IsNormalized] returns false.
func ImportUnnormalized(text, passphrase string) (ed25519.PrivateKey, error) {
	return importKey(text, passphrase, bip39.NewSeed)
}

// IsNormalized reports whether a passphrase is already in the normal form that BIP-39 requires.
func IsNormalized(passphrase string) bool { return norm.NFKD.IsNormalString(passphrase) }

func importKey(text, passphrase string, seedOf func(words, passphrase string) []byte) (ed25519.PrivateKey, error) {
	text = strings.TrimSpace(text)
	if len(text) != hex.EncodedLen(ed25519.SeedSize) {
		return fromMnemonic(text, passphrase, seedOf)
	}
	seed, err := hex.DecodeString(text)
	if err != nil { // the library's error quotes a character of the secret
		return fromMnemonic(text, passphrase, seedOf)
	}
	if passphrase != "" {
		return nil, fmt.Errorf("%w: a passphrase works only with words, not with a raw seed", ErrWords)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// deriveKey implements SLIP-0010 for Ed25519, where every index is hardened.
func deriveKey(seed []byte, path []uint32) ed25519.PrivateKey {
	node := hmacSHA512([]byte("ed25519 seed"), seed)
	for _, index := range path {
		data := append([]byte{0}, node[:32]...)
		node = hmacSHA512(node[32:], binary.BigEndian.AppendUint32(data, index|1<<31))
	}
	return ed25519.NewKeyFromSeed(node[:32])
}

func hmacSHA512(key, data []byte) []byte {
	h := hmac.New(sha512.New, key)
	h.Write(data)
	return h.Sum(nil)
}
