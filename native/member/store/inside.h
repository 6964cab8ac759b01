/* What the files of this folder share. All functions here need the lock, but for those that take and release it. */
#ifndef DQLITE_MEMBER_STORE_INSIDE_H
#define DQLITE_MEMBER_STORE_INSIDE_H

#include "store.h"

enum {
	BITS = 6,
	FAN = 1 << BITS, /* places in a node */
	LEVELS = 5,
	MOST_PAGES = 1 << BITS * LEVELS, /* of a database: 4 TiB */
	AT_ONCE = 64                     /* pages on which a thread works before it lets others have the lock */
};

#define NEVER UINT64_MAX

/* A page that the base's file does not have. Without a frame and a slot it has zeros. */
struct page {
	union {
		uint64_t entry;    /* of the log, that has committed it; NEVER before that */
		struct page *next; /* in the garbage */
	};
	struct frame *frame;
	uint32_t slot; /* in the overflow, from 1 on; 0: none */
	uint32_t sum;  /* of what that has */
};

struct node {
	void *at[FAN]; /* nodes, or pages at the lowest level */
};

struct version {
	struct version *older, *newer;
	struct node *root; /* an empty place means the page of the file */
	struct node *held; /* pages that the file had there, and has no more */
	uint64_t serial;
	uint32_t size;     /* pages */
	uint32_t changed;  /* pages, since the one before */
	uint32_t counter;  /* the change counter that SQLite sees */
	unsigned pins;
	bool is_dropped;   /* then it has nothing but its pins */
	uint8_t header[HEADER];
};

/* Memory for one page. */
struct frame {
	struct frame *before, *after;
	struct ring *ring;
	uint8_t *content;
	struct page *page;   /* whose content it has; with NULL that of a page in the file of: */
	struct store *store;
	uint32_t number;
	bool is_used;        /* since it was last about to be evicted */
	struct frame *alike; /* in the same bucket */
};

struct ring {
	struct frame *first;
	size_t count;
};

/* cache.c */
extern struct cache {
	struct ring clean; /* the disk has their contents, too */
	struct ring dirty;
	size_t most;       /* frames */
	uint64_t evictions, hits, misses, loop_waits;
	long long evicted_at; /* ms */
} cache;

void lock_store(void);
void unlock_store(void);
/* Let a thread that waits for the lock have it, and take it again. */
void yield_store(void);
/* Make a frame the last one of a ring; NULL: of none. */
void move_frame(struct frame *f, struct ring *to);
/* NULL without memory. */
struct frame *take_frame(void);
void release_frame(struct frame *f);
/* The frame with a page of the base's file, or NULL. */
struct frame *filed_frame(struct store *s, uint32_t number);
/* Let a frame be that of a page; or of a page in the base's file. */
void give_to_page(struct frame *f, struct page *p, struct ring *ring);
void give_to_file(struct frame *f, struct store *s, uint32_t number);
/* Forget the frames of a file's pages behind the first `size`. */
void forget_filed(struct store *s, uint32_t size);
/* A page with zeros; NULL without memory. */
struct page *new_page(void);
int set_content(struct page *p, const void *content);
void free_page(struct page *p);
bool has_spare_memory(void);
/* Give some of it back to the system. Releases the lock meanwhile. */
void return_memory(void);

/* overflow.c. The first two release the lock meanwhile. */
/* Write some dirty frames to the disk. Return 0, or the system's error number. */
int spill(void);
void return_slots(void);
bool has_spare_slots(void);
void free_slot(struct page *p);
int overflow_file(void);
uint64_t overflow_pages(void);

/* keeper.c */
void wake_keeper(void);
/* Wait while too many pages have yet to go to the disk. Releases the lock meanwhile. Return 0, or the system's error number. */
int wait_for_room(void);
/* Free a list of pages: now, or soon if they are many. */
void discard(struct page *first, struct page *last, size_t count);

/* files.c */
/* Load a page, or with NULL the page `number` of the base's file. Releases the lock meanwhile, so look for the page again. */
int fetch(struct store *s, struct page *p, uint32_t number, bool may_wait);
/* The store's file is another one, or none. */
void forget_files(struct store *s);
/* Close a pair of files that nobody needs; false if there is none. Releases the lock meanwhile. */
bool close_forgotten_files(void);

/* checksums.c: the base's file has another content for this page, or for any. */
void forget_chunk_sum(struct store *s, uint32_t number);
void forget_chunk_sums(struct store *s);

/* trees.c */
struct page *find_page(const struct node *root, uint32_t number);
/* The place of a page; NULL if the tree has no node for it. */
void **find_place(struct node *root, uint32_t number);
/* The same in nodes that the tree does not share with `parent`, which are made if need be; NULL without memory. */
void **own_place(struct node **root, const struct node *parent, uint32_t number);
/* The first page from `number` on that the tree has and does not share with `other`; 0 if there is none. */
uint32_t next_own_page(const struct node *root, const struct node *other, uint32_t number);
/* Free what a tree shares with neither of its neighbours. */
void free_tree(struct node *root, const struct node *older, const struct node *newer);
/* Free the nodes without pages of a tree that shares none. */
void prune(struct node **root);

/* versions.c */
void make_first_page(uint8_t *page);
/* Make the draft the newest version. */
struct version *link_draft(struct store *s);
void unpin(struct store *s, struct version *v);
/* The view knows of a version, which may be unconfirmed. */
void note_seen(struct view *v, const struct version *version);
void free_store(struct store *s);

/* drafts.c */
void drop_draft(struct store *s);
/* Give the draft a change counter that no other content has had. */
void choose_counter(struct store *s);

/* following.c: the database has no file in the base any more. */
void leave_file(struct store *s);

/* vfs.c and journal.c, which work without the lock */
struct file {
	sqlite3_file base;
	struct view view;
	struct connection *connection; /* NULL for those that no client uses */
	int lock;
	unsigned reads;
	bool has_same_first;     /* page, as before the transaction */
	const uint8_t *restored; /* the page that was last read from the journal, and its number */
	uint32_t restored_number;
};

struct journal {
	sqlite3_file base;
	struct file *file;
	uint32_t *numbers; /* of the pages */
	size_t count, room;
	uint8_t *record;   /* the one that was read last */
	uint8_t header[512];
};

/* Read as read_page() does. The event loop waits for the disk only if the statement cannot go to another thread. */
int read_for_sqlite(struct file *f, uint32_t number, unsigned offset, unsigned count, void *out, int options);
void open_journal(struct journal *j, struct file *f);

#endif
