package state

import (
	"errors"
	"fmt"

	"github.com/hashicorp/go-memdb"

	"lictor/rpc/wire"
)

// ErrNoQuery means that a prepared query cannot be changed because it does not exist.
var ErrNoQuery = errors.New("Cannot modify non-existent prepared query")

// NoQuery returns the error for a query that does not exist.
func NoQuery(id string) error { return fmt.Errorf("%w: '%.200s'", ErrNoQuery, id) }

// patternKey is the key of a template in the index byPattern. The slash keeps it from being
// empty if the template is for all names.
func patternKey(parts ...string) []byte { return append([]byte{'/'}, parts[0]...) }

// PreparedQueryCreate adds a prepared query, which must have an ID.
func (w *Write) PreparedQueryCreate(idx uint64, q *wire.PreparedQuery) error {
	if q.ID == "" {
		return errors.New("Missing prepared query ID")
	}
	if w.query(q.ID) != nil {
		return fmt.Errorf("prepared query %q exists already", q.ID)
	}
	return w.putQuery(idx, nil, q)
}

// PreparedQueryUpdate replaces the prepared query with the same ID. It returns ErrNoQuery
// if there is none.
func (w *Write) PreparedQueryUpdate(idx uint64, q *wire.PreparedQuery) error {
	old := w.query(q.ID)
	if old == nil {
		return NoQuery(q.ID)
	}
	return w.putQuery(idx, old, q)
}

func (w *Write) query(id string) *wire.PreparedQuery {
	return tableQueries.get(w.Txn, byID, fold(id))
}

// errQueryName returns the error for a query whose name is taken.
func errQueryName(q *wire.PreparedQuery) error {
	return fmt.Errorf("name '%.200s' aliases an existing query name", q.Name)
}

// otherQueryHasName reports whether another query has the name of q in an index.
func otherQueryHasName(tx *memdb.Txn, index string, q *wire.PreparedQuery) bool {
	other := tableQueries.get(tx, index, fold(q.Name))
	return other != nil && fold(other.ID) != fold(q.ID)
}

// nameTaken reports whether another query or template has the name of q.
func nameTaken(tx *memdb.Txn, q *wire.PreparedQuery) bool {
	if q.Name == "" {
		return false
	}
	return otherQueryHasName(tx, byName, q) || otherQueryHasName(tx, byPattern, q)
}

// CheckQueryName returns an error if a query would get a name that another query or template has.
func (s *Store) CheckQueryName(q *wire.PreparedQuery) error {
	tx := s.read(nil)
	old := tableQueries.get(tx, byID, fold(q.ID))
	nameIsNew := old == nil || !wire.SameName(old.Name, q.Name)
	if nameIsNew && nameTaken(tx, q) {
		return errQueryName(q)
	}
	return nil
}

// putQuery writes a query. It refuses these names:
//
//   - the ID of any query;
//   - for an ordinary query, the name of another ordinary query, and for a template, the name of another template;
//   - while the cluster may roll back to Consul, the name of any other query or template.
//
// If the cluster cannot roll back, a template and an ordinary query may share a name, because old log entries may have such a pair. A
// lookup of that name finds the ordinary query. The leader keeps new pairs out of the log with CheckQueryName.
func (w *Write) putQuery(idx uint64, old, q *wire.PreparedQuery) error {
	n := *q
	if n.Name != "" && w.query(n.Name) != nil {
		return fmt.Errorf("name '%.200s' aliases an existing query ID", n.Name)
	}
	index := byName
	if n.Template.Type != "" {
		index = byPattern
	}
	hasName := n.Name != "" || index == byPattern // for a template, "" is a name too
	if hasName && otherQueryHasName(w.Txn, index, q) {
		return errQueryName(q)
	}
	if nameTaken(w.Txn, q) && mayRollBack(w.Txn) {
		return errQueryName(q)
	}
	if n.Session != "" && w.session(n.Session) == nil {
		return ErrInvalidSession
	}
	tableQueries.put(w, idx, old, &n)
	return nil
}

// PreparedQueryDelete deletes a prepared query. It returns ErrNoQuery if there is none.
func (w *Write) PreparedQueryDelete(idx uint64, id string) error {
	q := w.query(id)
	if q == nil {
		return NoQuery(id)
	}
	tableQueries.delete(w, idx, q)
	return nil
}

// PreparedQuery returns the prepared query with this ID. If there is none, it returns nil
// and the index of the last change to any prepared query.
func (s *Store) PreparedQuery(ws WatchSet, id string) (uint64, *wire.PreparedQuery) {
	return tableQueries.find(s.read(ws), ws, byID, fold(id))
}

// PreparedQueries returns all prepared queries, ordered by ID.
func (s *Store) PreparedQueries(ws WatchSet) (uint64, []*wire.PreparedQuery) {
	return tableQueries.all(s, ws, byID)
}

// ResolvePreparedQuery finds the query to run for an ID or a name. It looks for a query with
// this ID, then for one with this name, then for the template whose name is the longest
// prefix of the name. It returns nil if it finds none.
func (s *Store) ResolvePreparedQuery(idOrName string) *wire.PreparedQuery {
	tx := s.read(nil)
	name := fold(idOrName)
	for _, index := range [...]string{byID, byName} {
		if q := tableQueries.get(tx, index, name); q != nil {
			return q
		}
	}
	raw, err := tx.LongestPrefix(scopeQueries, byPattern+"_prefix", name)
	if err != nil {
		panic(fmt.Sprintf("state: read %s by %s: %v", scopeQueries, byPattern, err))
	}
	template, _ := raw.(*wire.PreparedQuery)
	return template
}
