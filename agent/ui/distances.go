package ui

import (
	"image"
	"math"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/serf/coordinate"
)

// This file draws the map of round-trip times. It projects the nodes' network coordinates onto their two principal
// components, and places the labels so that they do not overlap.

// distances is the map.
type distances struct {
	Points []point
	Across time.Duration // round-trip time from side to side
}

type point struct {
	Name   string
	X, Y   int
	Server bool
	Label  *image.Point // the start of the name's baseline; nil if there is no room for the name
}

// Radius returns the size of the point.
func (p point) Radius() int {
	if p.Server {
		return 9
	}
	return 6
}

// Sizes on the map. They must agree with cluster.html and page.css, which sets a monospace font for labels.
const (
	mapWidth, mapHeight     = 560, 360
	mapEdge                 = 40 // between a point and the edge
	letterWidth, lineHeight = 10, 20
	descent                 = 5 // how far letters reach below the baseline
)

const (
	maxPoints = 1000
	maxLabels = 25 // on a map with more points, only servers have a label
)

// drawDistances returns the map. It returns nil if there are fewer than three coordinates, or if coordinates are turned off. The keys
// of isServer are node names.
func (r *reader) drawDistances(isServer map[string]bool) *distances {
	var coords []struct {
		Node  string
		Coord *coordinate.Coordinate
	}
	if err := r.get("/v1/coordinate/nodes", nil, &coords); err != nil || len(coords) < 3 {
		return nil
	}
	d := &distances{}
	var drawn []*coordinate.Coordinate
	for _, drawingServers := range []bool{false, true} { // servers are drawn last, on top
		for _, c := range coords {
			drawable := c.Coord != nil && len(c.Coord.Vec) > 1
			withinLimit := drawingServers || len(drawn) < maxPoints
			if isServer[c.Node] == drawingServers && drawable && withinLimit {
				d.Points = append(d.Points, point{Name: c.Node, Server: drawingServers})
				drawn = append(drawn, c.Coord)
			}
		}
	}
	flat, width := flatten(drawn)
	for i, xy := range flat {
		d.Points[i].X, d.Points[i].Y = xy[0], xy[1]
	}
	d.Across = time.Duration(width * float64(time.Second)).Round(10 * time.Microsecond)
	placeLabels(d.Points)
	return d
}

// placeLabels finds a position for the name of each point, the last point first. A name must lie inside the map, and must cover
// neither another name nor a point that may get a name. A name without such a position is left out.
func placeLabels(points []point) {
	var toLabel []*point
	var occupied []image.Rectangle
	for i := range slices.Backward(points) {
		if p := &points[i]; p.Server || len(points) <= maxLabels {
			toLabel = append(toLabel, p)
			occupied = append(occupied, image.Rect(p.X, p.Y, p.X, p.Y).Inset(-p.Radius()))
		}
	}
	const gap = 11 // from the middle of a point
	for _, p := range toLabel {
		w, h := letterWidth*utf8.RuneCountInString(p.Name), lineHeight
		for _, corner := range []image.Point{
			{-w / 2, -gap - h}, {-w / 2, gap}, {gap, -h / 2}, {-gap - w, -h / 2}, // above, below, right, left
			{0, -gap - h}, {-w, -gap - h}, {0, gap}, {-w, gap},
		} {
			box := image.Rect(0, 0, w, h).Add(corner).Add(image.Pt(p.X, p.Y))
			if box.In(image.Rect(0, 0, mapWidth, mapHeight)) && !slices.ContainsFunc(occupied, box.Overlaps) {
				p.Label = &image.Point{box.Min.X, box.Max.Y - descent}
				occupied = append(occupied, box)
				break
			}
		}
	}
}

// flatten projects coordinates onto the map, so that the distances change as little as possible: the two directions in
// which the points spread most become the axes. out has the x and y of each coordinate.
// width is the round-trip time across the map, in seconds.
func flatten(list []*coordinate.Coordinate) (out [][2]int, width float64) {
	if len(list) == 0 {
		return nil, 0
	}
	mean := make([]float64, len(list[0].Vec))
	for _, c := range list {
		addScaled(mean, 1/float64(len(list)), c.Vec)
	}
	centred := make([][]float64, len(list))
	for i, c := range list {
		centred[i] = make([]float64, len(mean))
		addScaled(centred[i], 1, c.Vec)
		addScaled(centred[i], -1, mean)
	}
	xAxis := principalAxis(centred, nil)
	yAxis := principalAxis(centred, xAxis)
	xs, ys := make([]float64, len(list)), make([]float64, len(list))
	for i, c := range centred {
		xs[i], ys[i] = dot(c, xAxis), dot(c, yAxis)
	}

	// Centre the points on the map, at the largest scale that fits in both directions.
	left, right := slices.Min(xs), slices.Max(xs)
	top, bottom := slices.Min(ys), slices.Max(ys)
	scale := min((mapWidth-2*mapEdge)/(right-left), (mapHeight-2*mapEdge)/(bottom-top))
	if scale == 0 || math.IsNaN(scale) || math.IsInf(scale, 0) { // for example, all points are at one place
		scale = 1
	}
	for i := range list {
		x := mapWidth/2 + scale*(xs[i]-(left+right)/2)
		y := mapHeight/2 + scale*(ys[i]-(top+bottom)/2)
		out = append(out, [2]int{int(x), int(y)})
	}
	return out, mapWidth / scale
}

// principalAxis returns the direction in which the points spread most, found by power iteration. If orthogonalTo is not nil, the
// result is orthogonal to that direction.
func principalAxis(points [][]float64, orthogonalTo []float64) []float64 {
	dims := len(points[0])
	v := make([]float64, dims)
	for d := range v {
		v[d] = 1 / float64(d+1) // any start that is in no special direction
	}
	for range 30 {
		next := make([]float64, dims)
		for _, p := range points {
			addScaled(next, dot(p, v), p)
		}
		if orthogonalTo != nil {
			addScaled(next, -dot(next, orthogonalTo), orthogonalTo)
		}
		length := math.Sqrt(dot(next, next))
		if length == 0 || math.IsNaN(length) {
			return v
		}
		clear(v)
		addScaled(v, 1/length, next)
	}
	return v
}

// addScaled adds factor times v to sum. If v has fewer dimensions than sum, the elements of v are repeated.
func addScaled(sum []float64, factor float64, v []float64) {
	for d := range sum {
		sum[d] += factor * v[d%len(v)]
	}
}

func dot(a, b []float64) (sum float64) {
	for i := range a {
		sum += a[i] * b[i]
	}
	return sum
}
