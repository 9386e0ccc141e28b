package server

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"lictor/rpc/internal/codec"
	"lictor/rpc/wire"
)

// This file sends replies. A usual reply is composed in a buffer. A large one is counted first, and then encoded while it is sent.

// reserveBuffer is called before the buffer of a reply grows to n bytes.
func (c *conversation) reserveBuffer(n int) error {
	if limit := c.s.limits().ReplyBytes; n > codec.MaxComposed || limit > 0 && n > limit {
		return codec.ErrTooLarge
	}
	return c.answer.Cover(int64(n))
}

// keyLists are the methods whose replies are never larger than the stored data, and for which Consul has no limit. A client of Consul
// can export its keys in no other way.
var keyLists = []string{wire.MethodKVSList, wire.MethodKVSListKeys}

// replyLimit returns how many bytes the reply of a method may have. A write has happened by now, and cannot be refused.
func (c *conversation) replyLimit(method string) int {
	if !wire.Methods[method].Repeatable || slices.Contains(keyLists, method) {
		return math.MaxInt
	}
	return cmp.Or(c.s.limits().ReplyBytes, math.MaxInt)
}

// answerRounds is how many write timeouts an answer may wait for memory. An answer that its peer does not read holds its
// memory for one write timeout.
const answerRounds = 3

// encode prepares a reply. If composed is true, the caller sends it with flush, and otherwise with writeInParts.
//
// If the budget has no memory for the reply, encode waits until other replies have been sent. That is common: one change can wake
// many blocking queries, which are all answered at the same time.
func (c *conversation) encode(head *codec.ResponseHeader, body any) (composed bool, err error) {
	err = c.w.Compose(head, body)
	if err == nil && len(c.w.Message()) >= codec.AnnouncedSize {
		err = c.w.AnnounceSize(head)
	}
	if !errors.Is(err, wire.ErrBusy) && !errors.Is(err, codec.ErrTooLarge) {
		return true, err
	}
	c.w.DropMessage()
	c.answer.Release()
	limit := c.replyLimit(head.ServiceMethod)
	size, err := codec.EncodedSize(body, limit)
	switch {
	case err != nil:
		return false, err
	case size > limit:
		return false, wire.ResponseTooLarge(limit)
	}
	head.Size = uint64(size)
	ctx, cancel := context.WithTimeout(c.s.finishing, answerRounds*c.s.limits().WriteTimeout)
	defer cancel()
	// The reply needs no large buffer, but its objects stay in memory until the peer has read it.
	err = c.answer.Wait(ctx, int64(c.answer.Budget.ResponseShare(size)))
	if hasHappened := !wire.Methods[head.ServiceMethod].Repeatable; hasHappened { // the caller of a write needs its result
		return false, nil
	}
	return false, err
}

// flush writes the composed message to the connection.
func (c *conversation) flush() error {
	_, err := timedWriter{c}.Write(c.w.Message())
	return err
}

// writeInParts encodes a reply into the connection.
func (c *conversation) writeInParts(head *codec.ResponseHeader, body any) error {
	return codec.EncodeTo(bufio.NewWriterSize(timedWriter{c}, int(min(head.Size, flushPart))), head, body)
}

// flushPart is how many bytes the peer must read within one write timeout. An answer can be many times as large.
const flushPart = 1 << 20

// timedWriter writes to the connection of a conversation, with the write timeout.
type timedWriter struct{ c *conversation }

func (w timedWriter) Write(b []byte) (n int, err error) {
	for part := range slices.Chunk(b, flushPart) {
		w.c.conn.SetWriteDeadline(time.Now().Add(w.c.s.limits().WriteTimeout))
		if _, err := w.c.conn.Write(part); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, nil
}
