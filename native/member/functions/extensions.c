/* SQLite's loadable extensions. SQLite's own function for that does not work with libdqlite's file system. */
#include "functions.h"

#include <ctype.h>
#include <dlfcn.h>
#include <stdio.h>

/* The first function of an extension has one of two names. The second is made of the letters of its file's name:
 * libVec0.so has sqlite3_vec_init().
 */
static void *find_entry(void *library, const char *file)
{
	void *entry = dlsym(library, "sqlite3_extension_init");
	if (entry != NULL) {
		return entry;
	}
	char name[256] = "sqlite3_";
	size_t size = strlen(name);
	const char *slash = strrchr(file, '/');
	const char *letters = slash == NULL ? file : slash + 1;
	letters += strncmp(letters, "lib", 3) == 0 ? 3 : 0;
	for (; *letters != '\0' && *letters != '.' && size < sizeof name - sizeof "_init"; letters++) {
		if (isalpha((unsigned char)*letters)) {
			name[size++] = (char)tolower((unsigned char)*letters);
		}
	}
	snprintf(name + size, sizeof name - size, "_init");
	return dlsym(library, name);
}

const char *member_add_extension(const char *file)
{
	static char with_suffix[4096];
	snprintf(with_suffix, sizeof with_suffix, "%s.so", file);
	void *library = dlopen(with_suffix, RTLD_NOW);
	if (library == NULL) {
		library = dlopen(file, RTLD_NOW);
	}
	if (library == NULL) {
		return dlerror();
	}
	void (*entry)(void) = (void (*)(void))find_entry(library, file);
	if (entry == NULL) {
		return dlerror();
	}
	/* From now on each connection has it. The first one shows whether it works. */
	sqlite3 *db = NULL;
	sqlite3_auto_extension(entry);
	return sqlite3_open(":memory:", &db) == SQLITE_OK ? NULL : sqlite3_errmsg(db);
}
