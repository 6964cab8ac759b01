/* The trees in which versions find their pages by number.
 *
 * A draft copies the nodes that it changes, and shares all others with its parent. So whatever a version shares with any other,
 * it shares with a neighbour, at the same place. Comparing addresses is enough to tell what has changed, and what can be freed.
 */
#include "inside.h"

#include <stdlib.h>

static unsigned branch(uint32_t number, int level)
{
	return (number - 1) >> level * BITS & (FAN - 1);
}

static void *child(const struct node *n, unsigned i)
{
	return n == NULL ? NULL : n->at[i];
}

void **find_place(struct node *root, uint32_t number)
{
	for (int level = LEVELS - 1; level > 0; level--) {
		root = child(root, branch(number, level));
	}
	return root == NULL ? NULL : &root->at[branch(number, 0)];
}

struct page *find_page(const struct node *root, uint32_t number)
{
	void **place = find_place((struct node *)root, number);
	return place == NULL ? NULL : *place;
}

void **own_place(struct node **root, const struct node *parent, uint32_t number)
{
	void **place = (void **)root;
	for (int level = LEVELS - 1; level >= 0; level--) {
		struct node *n = *place;
		if (n == NULL || n == parent) {
			struct node *own = malloc(sizeof *own);
			if (own == NULL) {
				return NULL;
			}
			*own = n == NULL ? (struct node){ { NULL } } : *n;
			*place = n = own;
		}
		place = &n->at[branch(number, level)];
		parent = child(parent, branch(number, level));
	}
	return place;
}

/* `first`: the number of the node's first page. */
static uint32_t search(const struct node *n, const struct node *other, int level, uint32_t first, uint32_t from)
{
	for (unsigned i = from > first ? branch(from, level) : 0; i < FAN; i++) {
		if (n->at[i] == NULL || n->at[i] == child(other, i)) {
			continue;
		}
		uint32_t below = first + (i << level * BITS);
		uint32_t found = level == 0 ? below : search(n->at[i], child(other, i), level - 1, below, from);
		if (found != 0) {
			return found;
		}
	}
	return 0;
}

uint32_t next_own_page(const struct node *root, const struct node *other, uint32_t number)
{
	return root == NULL || root == other || number > MOST_PAGES ? 0 : search(root, other, LEVELS - 1, 1, number);
}

struct garbage {
	struct page *first, *last;
	size_t count;
};

static void collect(void *own, const void *older, const void *newer, int level, struct garbage *garbage)
{
	if (level < 0) {
		struct page *p = own;
		p->next = garbage->first;
		garbage->first = p;
		garbage->last = garbage->count++ == 0 ? p : garbage->last;
		return;
	}
	struct node *n = own;
	for (unsigned i = 0; i < FAN; i++) {
		if (n->at[i] != NULL && n->at[i] != child(older, i) && n->at[i] != child(newer, i)) {
			collect(n->at[i], child(older, i), child(newer, i), level - 1, garbage);
		}
	}
	free(n);
}

void free_tree(struct node *root, const struct node *older, const struct node *newer)
{
	struct garbage garbage = { 0 };
	if (root != NULL && root != older && root != newer) {
		collect(root, older, newer, LEVELS - 1, &garbage);
		discard(garbage.first, garbage.last, garbage.count);
	}
}

/* Return the node, or NULL if it had no pages. */
static struct node *pruned(struct node *n, int level)
{
	bool has_pages = false;
	for (unsigned i = 0; n != NULL && i < FAN; i++) {
		if (level > 0) {
			n->at[i] = pruned(n->at[i], level - 1);
		}
		has_pages |= n->at[i] != NULL;
	}
	if (!has_pages) {
		free(n);
	}
	return has_pages ? n : NULL;
}

void prune(struct node **root)
{
	*root = pruned(*root, LEVELS - 1);
}
