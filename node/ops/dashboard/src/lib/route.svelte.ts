// Hash router: the current page is the part of the URL after `#/`.

const currentPage = () => location.hash.replace(/^#\//, '') || 'overview'

export const route = $state({ page: currentPage() })

addEventListener('hashchange', () => {
  route.page = currentPage()
  scrollTo(0, 0)
})
