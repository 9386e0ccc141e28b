package apijson

import (
	"io"
	"math"
	"slices"

	"lictor/rpc/wire"
)

// Document is the body of a response before it is encoded: some items with commas between them, and the text around them. It may be too
// large for the memory, so it can be measured and written in parts.
type Document struct {
	// Weight is about how many objects the document contains, or how many KiB if that is more.
	Weight int
	// NotFound means that the response is status 404, without the document.
	NotFound bool

	begin, end string
	items      int
	appendItem func(b []byte, i int) []byte
	// limited means that limits.max_response_size applies. It is set if each item repeats its node, so that the document can be much
	// larger than the stored data.
	limited bool
	// bulky means that the document consists mostly of large values.
	bulky bool
}

// List returns a document that is a list. A nil list becomes [].
func List[T any](list []T, appendItem func([]byte, T) []byte) *Document {
	return &Document{
		Weight: len(list), begin: "[", end: "]", items: len(list), appendItem: func(b []byte, i int) []byte { return appendItem(b, list[i]) },
	}
}

// Object returns a document with a single item.
func Object(weight int, appendObject func([]byte) []byte) *Document {
	return &Document{Weight: weight, items: 1, appendItem: func(b []byte, _ int) []byte { return appendObject(b) }}
}

// withValues notes that the items of d contain values of the key-value store, with so many bytes together.
func (d *Document) withValues(bytes int) *Document {
	const largeValue = 4 << 10
	d.Weight += bytes >> 10
	d.bulky = bytes > largeValue*d.items
	return d
}

// within makes d the value of a field in an object, whose text comes before and after it.
func (d *Document) within(before, after []byte) *Document {
	d.begin, d.end = string(before)+d.begin, d.end+string(after)
	return d
}

// orNotFound sets NotFound if d is empty.
func (d *Document) orNotFound() *Document {
	d.NotFound = d.IsEmpty()
	return d
}

// IsEmpty reports whether the list in d has no items.
func (d *Document) IsEmpty() bool { return d.items == 0 }

// SuitsServers reports whether a server should send d in place of the objects of its reply.
func (d *Document) SuitsServers() bool {
	const heavyItem = 4096 // a weight: about 2 MB
	switch {
	case d.IsEmpty(): // that may decide the status of the response
		return false
	case d.bulky: // base64 makes values a third larger
		return false
	case d.items == 1: // the buffer for an item is outside the server's memory budget
		return d.Weight <= heavyItem
	}
	// An agent needs no buffer for a large list, because it encodes the list while it sends it.
	return !d.mayStream() || d.estimateSize() <= LargeList
}

// Steps returns the number of steps in which d is encoded: one for each item, and one if there is none.
func (d *Document) Steps() int { return max(d.items, 1) }

// AppendStep appends item i with the text before it, and after the last item the end of d.
func (d *Document) AppendStep(b []byte, i int) []byte {
	if i == 0 {
		b = append(b, d.begin...)
	} else {
		b = append(b, ',')
	}
	if i < d.items {
		b = d.appendItem(b, i)
	}
	if i == d.Steps()-1 {
		b = append(b, d.end...)
	}
	return b
}

// LargeList is the size in bytes from which a list is measured before it is encoded.
const LargeList = 16 << 20

// Encode returns the JSON of d. maxResponse is limits.max_response_size: if it applies to d, a larger document is an error. Any other
// list beyond LargeList is not encoded. Encode then returns only its size, and the caller uses Write.
func (d *Document) Encode(maxResponse int) (body []byte, size int, err error) {
	// A buffer that grows step by step leaves four times its size as garbage.
	estimate := d.estimateSize()
	if d.mayStream() && estimate > LargeList {
		return nil, d.sizeFrom(0, math.MaxInt), nil
	}
	body = make([]byte, 0, min(estimate+estimate/16, LargeList))
	measured := false
	for i := range d.Steps() {
		body = d.AppendStep(body, i)
		switch {
		case d.limited && !measured && len(body) >= min(LargeList, maxResponse):
			rest := d.sizeFrom(i+1, maxResponse-len(body))
			if len(body)+rest > maxResponse {
				return nil, 0, wire.ResponseTooLarge(maxResponse)
			}
			body, measured = slices.Grow(body, rest), true
		case d.mayStream() && len(body) > LargeList:
			return nil, len(body) + d.sizeFrom(i+1, math.MaxInt), nil
		}
	}
	return body, len(body), nil
}

// mayStream reports whether d may be encoded while it is sent. That is never so for the routes with ?cached.
func (d *Document) mayStream() bool { return !d.limited && d.items > 1 }

// sizeFrom returns the size of the steps of d from first on. It stops counting once the result exceeds limit.
func (d *Document) sizeFrom(first, limit int) (size int) {
	var b []byte
	for i := first; i < d.Steps() && size <= limit; i++ {
		b = d.AppendStep(b[:0], i)
		size += len(b)
	}
	return size
}

// estimateSize returns about how many bytes d has. It encodes only a few items, and none of a short list.
func (d *Document) estimateSize() int {
	const usualItem, samples, longList = 512, 8, 128 // bytes, items, items
	size := len(d.begin) + len(d.end)
	if d.items < longList {
		return size + usualItem*d.Weight
	}
	var item []byte
	for i, step := 0, d.items/samples; i < d.items; i += step {
		item = d.appendItem(item[:0], i)
		size += min(step, d.items-i) * (len(item) + len(","))
	}
	return size
}

// Write writes the JSON of d to w, in parts.
func (d *Document) Write(w io.Writer) error {
	const writeSize = 64 << 10
	var b []byte
	for i := range d.Steps() {
		if b = d.AppendStep(b, i); len(b) >= writeSize || i == d.Steps()-1 {
			if _, err := w.Write(b); err != nil {
				return err
			}
			b = b[:0]
		}
	}
	return nil
}
