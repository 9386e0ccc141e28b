package tlsutil

import (
	"encoding/pem"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"lictor/internal/text/textfile"
)

// This file reads PEM as people save it and append it. encoding/pem skips a block that it cannot read, without a word. Here every BEGIN
// line yields a block, so that the caller can use it or name it.

// maxBundleBytes limits the size of a PEM file.
const maxBundleBytes = 4 << 20

// ReadPEM returns the content of a file with certificates or keys. It returns an error if the file is empty or
// too large.
func ReadPEM(path string) ([]byte, error) {
	if isFolder(path) {
		return nil, fmt.Errorf("%s is a folder", path)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxBundleBytes+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxBundleBytes {
		return nil, fmt.Errorf("%s is too large: a PEM file can be at most %d bytes", path, maxBundleBytes)
	}
	text := encodingMarks.Replace(string(b))
	if strings.TrimSpace(text) == "" {
		return nil, fmt.Errorf("%s: %w", path, textfile.ErrEmpty)
	}
	return []byte(text), nil
}

var (
	// encodingMarks removes byte order marks, the zero bytes of UTF-16, and the end-of-file mark of Windows. That is enough to decode PEM,
	// which is ASCII. Unlike a decoder, it also works if the encoding changes within a file, as it does after one file is appended to another.
	encodingMarks = strings.NewReplacer("\ufeff", "", "\xff\xfe", "", "\xfe\xff", "", "\x00", "", "\x1a", "")
	lineBreaks    = strings.NewReplacer("\r\n", "\n", "\r", "\n")
)

// CleanPEM returns the blocks of b in the form that every reader of PEM accepts. damaged has an error for each block that is left out.
func CleanPEM(b []byte) (clean []byte, damaged []error) {
	for _, block := range pemBlocks(b) {
		if block.damage != "" {
			damaged = append(damaged, block.unused())
		} else {
			clean = append(clean, pem.EncodeToMemory(&block.Block)...)
		}
	}
	return clean, damaged
}

// pemBlock is what follows a BEGIN line.
type pemBlock struct {
	pem.Block        // only Type is set if the block is damaged
	line      int    // of BEGIN, counted from 1
	damage    string // one of the constants below; "" if the block is whole
}

const (
	cutOff       = "it is cut off or damaged"
	commentedOut = "other text precedes BEGIN on its line"
)

func (b pemBlock) isCertificate() bool { return b.damage == "" && b.Type == "CERTIFICATE" }
func (b pemBlock) isKey() bool         { return b.damage == "" && strings.HasSuffix(b.Type, "PRIVATE KEY") }

// unused returns the error for a block that is damaged, or that does not belong in its file. It does not quote the block's content.
func (b pemBlock) unused() error {
	why := b.damage
	if why == "" {
		why = "it does not belong in this file"
	}
	return fmt.Errorf("line %d: the %.32q block is not used, because %s", b.line, b.Type, why)
}

const (
	dashes    = "-----"
	beginWord = "BEGIN "
	endMarker = dashes + "END "
)

// pemBlocks returns one block for each BEGIN line in b.
func pemBlocks(b []byte) (blocks []pemBlock) {
	parts := splitAtBegin(lineBreaks.Replace(encodingMarks.Replace(string(b))))
	line := 1
	for i, part := range parts[1:] {
		before := parts[i]
		line += strings.Count(before, "\n")
		block := decodeBlock(before[strings.LastIndexByte(before, '\n')+1:], part)
		block.line = line
		blocks = append(blocks, block)
	}
	return blocks
}

// splitAtBegin splits text before each BEGIN that follows a dash. A character outside ASCII counts too, because word processors replace
// dashes. The first part is the text before the first BEGIN.
func splitAtBegin(text string) (parts []string) {
	start := 0
	for i := 1; i < len(text); i++ {
		if followsDash := text[i-1] == '-' || text[i-1] >= utf8.RuneSelf; followsDash && strings.HasPrefix(text[i:], beginWord) {
			parts, start = append(parts, text[start:i]), i
		}
	}
	return append(parts, text[start:])
}

// decodeBlock decodes the block at the start of text, which begins with BEGIN. prefix is what precedes BEGIN on the same line.
func decodeBlock(prefix, text string) pemBlock {
	label := text[len(beginWord):]
	label = strings.TrimSuffix(label, strings.TrimLeft(label, "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789 "))
	damaged := pemBlock{Block: pem.Block{Type: label}, damage: cutOff}

	prefix, hasDashes := strings.CutSuffix(prefix, dashes)
	body, _, hasEnd := strings.Cut(text, endMarker+label+dashes)
	// The previous block ends on the same line if its file had no last line break. Any other text may be there to disable a CA.
	prefix = strings.TrimSpace(prefix)
	followsBlock := strings.Contains(prefix, endMarker) && strings.HasSuffix(prefix, dashes)
	if hasDashes && prefix != "" && !followsBlock {
		damaged.damage = commentedOut
		return damaged
	}
	if !hasDashes || !hasEnd {
		return damaged
	}
	plain := []byte(dashes)
	for line := range strings.Lines(body) {
		plain = append(append(plain, strings.TrimSpace(line)...), '\n')
	}
	block, _ := pem.Decode(append(plain, endMarker+label+dashes...))
	if block == nil {
		return damaged
	}
	return pemBlock{Block: *block}
}
